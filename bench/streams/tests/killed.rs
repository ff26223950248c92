//! Streams and producers after `kill -9` under running clients.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).expect("killed");
    }
}

fn start(directory: &Path) -> (Server, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_strandline-streams"));
    command.args(["serve", "--port=0"]).arg(directory.join("store")).stdout(Stdio::piped());
    let mut server = Server(command.spawn().expect("started"));
    let url = BufReader::new(server.0.stdout.take().expect("a pipe")).lines().next().expect("a line").expect("text");
    (server, format!("{url}/v1/stream"))
}

fn client() -> ureq::Agent {
    ureq::Agent::config_builder().proxy(None).http_status_as_error(false).build().into()
}

/// Returns the status, unless the server is gone.
fn produce(stream: &str, epoch: u64, seq: u64) -> Option<u16> {
    let request = client().post(stream).content_type("text/plain").header("Producer-Id", "p");
    let response = request.header("Producer-Epoch", epoch).header("Producer-Seq", seq).send(format!("{seq},"));
    Some(response.ok()?.status().as_u16())
}

fn read(stream: &str) -> (u16, String) {
    let mut response = client().get(stream).call().expect("a response");
    (response.status().as_u16(), response.body_mut().read_to_string().expect("text"))
}

#[test]
fn each_message_is_stored_once_whenever_the_server_is_killed() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut next = [0; 8];
    for round in 0..20 {
        let (server, url) = start(directory.path());
        let streams = Vec::from_iter((0..next.len()).map(|number| format!("{url}/{number}")));
        for (stream, next) in streams.iter().zip(&mut next) {
            let created = client().put(stream).content_type("text/plain").send_empty().expect("a response");
            assert_eq!(created.status(), if round == 0 { 201 } else { 200 });
            if round > 0 {
                assert_eq!(produce(stream, 0, 0), Some(403), "an earlier epoch stays fenced");
                assert_eq!(produce(stream, 1, *next - 1), Some(204), "an acknowledged request is known");
            }
            assert!(matches!(produce(stream, 1, *next), Some(200 | 204)), "the interrupted request can be retried");
            *next += 1;
            assert_eq!(read(stream), (200, (0..*next).map(|seq| format!("{seq},")).collect()));
        }
        std::thread::scope(|scope| {
            for (stream, next) in streams.iter().zip(&mut next) {
                scope.spawn(move || {
                    while let Some(status) = produce(stream, 1, *next) {
                        assert_eq!(status, 200);
                        *next += 1;
                    }
                });
            }
            std::thread::sleep(Duration::from_millis(20 + 7 * round));
            drop(server);
        });
    }
}

#[test]
fn a_fork_keeps_its_deleted_source_and_a_successor_has_no_producers() {
    let directory = tempfile::tempdir().expect("a directory");
    let create = |stream: String| client().put(stream).content_type("text/plain");
    let (server, url) = start(directory.path());
    create(format!("{url}/source")).send_empty().expect("created");
    assert_eq!(produce(&format!("{url}/source"), 5, 0), Some(200));
    create(format!("{url}/fork")).header("Stream-Forked-From", "/v1/stream/source").send_empty().expect("forked");
    assert_eq!(produce(&format!("{url}/fork"), 0, 0), Some(200));
    client().delete(format!("{url}/source")).call().expect("deleted");
    drop(server);

    let (server, url) = start(directory.path());
    assert_eq!(read(&format!("{url}/fork")), (200, "0,0,".to_owned()));
    assert_eq!(read(&format!("{url}/source")).0, 410);
    client().delete(format!("{url}/fork")).call().expect("deleted");
    drop(server);

    let (_server, url) = start(directory.path());
    assert_eq!(create(format!("{url}/source")).send_empty().expect("created").status(), 201);
    assert_eq!(produce(&format!("{url}/source"), 0, 0), Some(200));
}
