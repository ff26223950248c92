//! Tests of the library, with all members in one process. The simulation of nodes has those with faults.

mod application;
mod certificates;
mod members;
mod topics;
mod workers;
