//! Measures durable appends over HTTP. The stores take turns, each time with new streams.

use crate::server::{self, Backend};
use anyhow::Result;
use std::path::Path;
use std::time::{Duration, Instant};

const CLIENTS: usize = 64;
const STREAMS: usize = 1_000;
const WARM_UP: Duration = Duration::from_secs(2);
const TYPE: &str = "application/octet-stream";

pub fn run(directory: &Path, rounds: u32, time: Duration) -> Result<()> {
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let own = measure(Backend::Strandline, directory, time)?;
        let file = measure(Backend::File, directory, time)?;
        let acid = measure(Backend::Acid, directory, time)?;
        println!("appends a second: strandline {own:.0}, file {file:.0}, acid {acid:.0}");
        ratios.push(own / file.max(acid));
    }
    ratios.sort_by(f64::total_cmp);
    println!("against the better one: {:.2}, the median of {ratios:.2?}", ratios[ratios.len() / 2]);
    Ok(())
}

fn client() -> ureq::Agent {
    ureq::Agent::config_builder().proxy(None).build().into()
}

fn measure(backend: Backend, directory: &Path, time: Duration) -> Result<f64> {
    let directory = tempfile::tempdir_in(directory)?;
    let (_server, url) = server::start(backend, &directory.path().join("store"), 0)?;
    let streams = Vec::from_iter((0..STREAMS).map(|number| format!("{url}/v1/stream/{number}")));
    let creator = client();
    for stream in &streams {
        creator.put(stream).content_type(TYPE).send("first")?;
    }
    let from = Instant::now() + WARM_UP;
    let append = |first: usize| -> Result<u64> {
        let client = client();
        let mut count = 0;
        for stream in streams.iter().skip(first).step_by(CLIENTS).cycle() {
            client.post(stream).content_type(TYPE).send(&[7; 1 << 10])?;
            if from.elapsed() > time {
                break;
            }
            count += u64::from(Instant::now() > from);
        }
        Ok(count)
    };
    let count: Result<u64> = std::thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|first| scope.spawn(move || append(first))));
        clients.into_iter().map(|client| client.join().expect("a client does not panic")).sum()
    });
    Ok(count? as f64 / time.as_secs_f64())
}
