//! Creates a small store for trying the CLI: `cargo run -p strandline-ops --example store -- DIR`.

use std::error::Error;
use std::path::PathBuf;
use strandline::{Config, RangeNumber, Record, Store, Topic};

fn main() -> Result<(), Box<dyn Error>> {
    let root = std::env::args_os().nth(1).map(PathBuf::from).ok_or("usage: store DIR (a directory to create)")?;
    let store = Store::open(Config { segment_bytes: 4 << 20, ..Config::new(root) })?;
    for (topic, segments) in [("clicks", 3), ("orders", 2)] {
        let log = store.log(&Topic::new(topic)?, RangeNumber::default())?;
        for segment in 0..segments {
            for number in 0..100 {
                let mut batch = log.batch();
                let (key, value) =
                    (format!("user-{}", number % 7), format!("{{\"page\":{number},\"part\":{segment}}}"));
                let record = Record { key: Some(key.as_bytes()), value: Some(value.as_bytes()), ..Record::default() };
                batch.push(&record)?;
                log.append(batch.build()?)?.wait()?;
            }
            if segment + 1 < segments {
                log.seal().wait()?;
            }
        }
    }
    store.close()?;
    Ok(())
}
