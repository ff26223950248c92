//! Closing never hangs, whatever else holds the store.

use futures_util::FutureExt;
use std::sync::mpsc;
use std::time::Duration;
use strandline_embed::{Error, Record, Strandline};

const TIMEOUT: Duration = Duration::from_secs(30);

fn open(directory: &tempfile::TempDir) -> Strandline {
    let builder = Strandline::builder(directory.path().join("data")).options(|options| options.journal_bytes(1 << 20));
    builder.configure(|config| config.linger = Duration::from_millis(200)).open().expect("opens")
}

#[test]
fn a_suspended_call_gets_an_error_and_does_not_delay_the_close() {
    let directory = tempfile::tempdir().expect("a directory");
    let (store, (done, closed)) = (open(&directory), mpsc::channel());
    let mut opening = Box::pin(store.log_async("events", 0));
    assert!(opening.as_mut().now_or_never().is_none());
    let closing = store.clone();
    std::thread::spawn(move || done.send(closing.close()));
    closed.recv_timeout(TIMEOUT).expect("the close returns").expect("a clean close");
    assert!(matches!(opening.now_or_never(), Some(Err(Error::Closed))));
}

#[test]
fn the_last_handle_can_be_dropped_or_closed_in_a_callback() {
    for closes in [false, true] {
        let directory = tempfile::tempdir().expect("a directory");
        let (store, (done, finished)) = (open(&directory), mpsc::channel());
        let log = store.log("events", 0).expect("a log");
        let append = log.submit(&Record { value: Some(b"kept"), ..Record::default() }).expect("admitted");
        drop(log);
        append.on_ready(move |_| {
            if closes {
                store.close().expect("closes")
            } else {
                drop(store)
            }
            done.send(()).expect("sent");
        });
        finished.recv_timeout(TIMEOUT).expect("the callback returns");
        assert_eq!(open(&directory).log("events", 0).expect("a log").offsets(), 0..1);
    }
}
