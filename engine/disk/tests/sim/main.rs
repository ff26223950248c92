//! Tests of the simulated disk's guarantees. A bug here would let crash tests pass for the wrong reason, so each rule
//! was broken on purpose once to see its test fail.

mod barriers;
mod crashes;
mod damage;
mod durability;
mod faults;
mod full;
mod model;
mod names;
mod sabotage;
mod schedule;
mod speed;
mod support;
mod together;
