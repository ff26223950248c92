//! A durable map with keys of 16 bytes.

use super::make_cold;
use crate::calls::measure::{Figures, Run, on_threads};
use crate::calls::part::Setup;
use crate::calls::values::{Random, check, stamp};
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use strandline_measure::noise;

const VALUE_BYTES: usize = 100;
const ROWS_PER_READ: usize = 100;
const ROWS_PER_FILL: usize = 1_000;
/// A prime, so that a fill with this stride visits every row once.
const FILL_STRIDE: usize = 1_000_003;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub operation: Operation,
    pub rows: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Operation {
    /// Stores all rows, in scattered order.
    Fill,
    /// Opens a filled store with a cold cache, and gets a row.
    Open,
    Repeat {
        call: Call,
        threads: usize,
    },
}

/// A write is one operation, and so is each row that a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// Durably sets a random row.
    Put,
    /// Also reads that row back.
    PutGet,
    /// Durably sets a random row in each of two tables, both or neither.
    Atomic,
    /// Gets 100 random rows.
    Get,
    /// Reads 100 consecutive rows.
    Range,
    All,
}

impl Call {
    pub fn writes(self) -> bool {
        matches!(self, Call::Put | Call::PutGet | Call::Atomic)
    }
}

impl Settings {
    /// The workload that stores what this one reads.
    pub fn fill(self) -> Option<Settings> {
        let is_needed = match self.operation {
            Operation::Fill => false,
            Operation::Open => true,
            Operation::Repeat { call, .. } => !call.writes(),
        };
        is_needed.then_some(Settings { operation: Operation::Fill, ..self })
    }
}

pub type Key = [u8; 16];

pub struct Row {
    pub table: usize,
    pub key: Key,
    pub value: Vec<u8>,
}

pub trait Tables: Sized + Sync {
    /// Opens the tables 0 and 1.
    fn open(path: &Path) -> Result<Self>;
    fn put(&self, row: Row) -> Result<()>;
    /// Sets all rows or none.
    fn write(&self, rows: &[Row]) -> Result<()>;
    /// Shows a value of table 0 to `visit`, and returns whether it exists.
    fn get(&self, key: &Key, visit: impl FnOnce(&[u8])) -> Result<bool>;
    fn range(&self, table: usize, keys: Range<Key>, visit: impl FnMut(&[u8])) -> Result<()>;
}

fn key(row: usize) -> Key {
    (row as u128).to_be_bytes()
}

/// Each value starts with the number of its row.
struct Load<T> {
    tables: T,
    value: Vec<u8>,
    /// For each row, whether this run has set it.
    is_written: Vec<AtomicBool>,
}

impl<T: Tables> Load<T> {
    fn open(setup: &Setup, rows: usize) -> Result<Load<T>> {
        let is_written = (0..rows).map(|_| AtomicBool::new(false)).collect();
        Ok(Load { tables: T::open(&setup.directory.join("store"))?, value: noise(VALUE_BYTES), is_written })
    }

    fn row(&self, table: usize, number: usize) -> Row {
        let mut value = self.value.clone();
        stamp(&mut value, VALUE_BYTES, number as u64);
        self.is_written[number].store(true, Relaxed);
        Row { table, key: key(number), value }
    }

    fn get(&self, number: usize) -> Result<usize> {
        let exists = self.tables.get(&key(number), |value| check(value, VALUE_BYTES, number as u64))?;
        ensure!(exists, "row {number} is missing");
        Ok(1)
    }

    /// Reads a range, which must have exactly these `numbers`.
    fn scan(&self, table: usize, range: Range<usize>, mut numbers: impl Iterator<Item = usize>) -> Result<usize> {
        self.tables.range(table, key(range.start)..key(range.end), |value| {
            check(value, VALUE_BYTES, numbers.next().expect("the range has no further rows") as u64);
        })?;
        ensure!(numbers.next().is_none(), "rows are missing");
        Ok(range.len())
    }

    fn fill(&self) -> Result<usize> {
        let rows = self.is_written.len();
        let numbers = Vec::from_iter((0..rows).map(|row| row * FILL_STRIDE % rows));
        for numbers in numbers.chunks(ROWS_PER_FILL) {
            self.tables.write(&Vec::from_iter(numbers.iter().map(|number| self.row(0, *number))))?;
        }
        Ok(rows)
    }

    fn call(&self, call: Call, random: &mut Random) -> Result<usize> {
        let rows = self.is_written.len();
        let number = random.below(rows - ROWS_PER_READ);
        match call {
            Call::Put => self.tables.put(self.row(0, number)).map(|()| 1),
            Call::PutGet => {
                self.tables.put(self.row(0, number))?;
                self.get(number)
            }
            Call::Atomic => self.tables.write(&[self.row(0, number), self.row(1, number)]).map(|()| 1),
            Call::Get => (0..ROWS_PER_READ).map(|_| self.get(random.below(rows))).sum(),
            Call::Range => self.scan(0, number..number + ROWS_PER_READ, number..number + ROWS_PER_READ),
            Call::All => self.scan(0, 0..rows, 0..rows),
        }
    }

    /// Checks that a table has exactly the rows that this run has set.
    fn verify(&self, table: usize) -> Result<()> {
        let rows = self.is_written.len();
        let written = (0..rows).filter(|number| self.is_written[*number].load(Relaxed));
        self.scan(table, 0..rows, written).map(drop)
    }
}

pub fn run<T: Tables>(setup: &Setup, settings: Settings) -> Result<Figures> {
    match settings.operation {
        Operation::Fill => {
            let load = Load::<T>::open(setup, settings.rows)?;
            Run::new(setup).once(|| load.fill())
        }
        Operation::Open => {
            make_cold(&setup.directory)?;
            // The store closes after the measurement.
            let mut opened = None;
            Run::new(setup).once(|| opened.insert(Load::<T>::open(setup, 0)?).get(settings.rows - 1))
        }
        Operation::Repeat { call, threads } => {
            let load = Load::<T>::open(setup, settings.rows)?;
            let figures = Run::new(setup).measure(|window| {
                on_threads(threads, |thread| {
                    let mut random = Random::new(thread);
                    window.repeat(|| load.call(call, &mut random))
                })
            })?;
            if call.writes() {
                load.verify(0)?;
            }
            if call == Call::Atomic {
                load.verify(1)?;
            }
            Ok(figures)
        }
    }
}
