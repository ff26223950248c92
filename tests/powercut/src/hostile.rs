//! Runs a command with an in-memory directory whose faults it controls. `STRANDLINE_HOSTILE_ROOT` is the directory. The
//! command selects a fault by writing its name and a newline to the FIFO at `STRANDLINE_HOSTILE_ORDERS`.

use crate::error::{RunError, system};
use crate::faults::fault::{FailureMode, Fault, Kind, Repeat};
use crate::faults::served::FaultServer;
use crate::faults::tree::Tree;
use crate::fuse;
use clap::Args;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Command;

/// Options of `hostile`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The command and its arguments, after `--`.
    #[arg(required = true, last = true)]
    command: Vec<OsString>,
}

/// Parses a fault's name. Returns `Some(None)` for `lift`, and `None` for an unknown name.
fn fault(order: &str) -> Option<Option<Fault>> {
    let forever = |kind, failure| Some(Some(Fault { kind, k: 1, failure, times: Repeat::Forever }));
    match order {
        // Every allocation fails.
        "full" => forever(Kind::Allocate, FailureMode::Errno(Errno::NOSPC)),
        // Files can be created, but durable writes run out of space halfway.
        "quota" => forever(Kind::DurableWrite, FailureMode::Torn(Errno::NOSPC)),
        // Every durable write fails.
        "io" => forever(Kind::DurableWrite, FailureMode::Errno(Errno::IO)),
        "lift" => Some(None),
        _ => None,
    }
}

/// Runs the command and returns whether it succeeded.
pub(crate) fn run(options: &Options) -> Result<bool, RunError> {
    let temp_dir = fuse::temp_dir().map_err(system("a directory for the run"))?;
    let (root, orders) = (temp_dir.path().join("disk"), temp_dir.path().join("orders"));
    std::fs::create_dir(&root).map_err(system("a directory to serve"))?;
    mknodat(CWD, &orders, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)
        .map_err(|errno| system("a pipe for orders")(errno.into()))?;
    let server = FaultServer::start(&root).map_err(system("serving a directory"))?;
    server.start_serving(Tree::default(), None, None);
    // Opening the FIFO for writing too keeps reads from returning end of file.
    let pipe = File::options().read(true).write(true).open(&orders).map_err(system("opening the pipe"))?;
    let Some((program, arguments)) = options.command.split_first() else { return Ok(true) };
    let mut command = Command::new(program);
    command.args(arguments).env("STRANDLINE_HOSTILE_ROOT", &root).env("STRANDLINE_HOSTILE_ORDERS", &orders);
    let mut child = command.spawn().map_err(system("starting the command"))?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for order in BufReader::new(&pipe).lines().map_while(Result::ok).take_while(|order| order != "end") {
                match fault(&order) {
                    Some(Some(fault)) => server.arm(fault),
                    Some(None) => server.disarm(),
                    None => {
                        eprintln!("strandline-powercut: there is no order {order:?}: write full, quota, io or lift")
                    }
                }
            }
        });
        let ended = child.wait().map_err(system("waiting for the command"));
        let written = std::io::Write::write_all(&mut &pipe, b"end\n").map_err(system("ending the orders"));
        written.and(ended).map(|status| status.success())
    })
}
