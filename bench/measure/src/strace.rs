//! Uses strace to check that appends are durable before they are acknowledged.
//!
//! The traced program calls [`mark`] between appends. An append counts as durable if at least the record's size was
//! written to the engine's files between two marks, and either a successful sync (or `msync`) started after that, or
//! the writes were synchronous (`O_SYNC`, `O_DSYNC`, `RWF_SYNC` or `RWF_DSYNC`).

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::process::{Command, Stdio};

/// The prefix of the marker paths, none of which exists.
const MARKERS: &str = "/strandline-peers/append/";

/// The system calls to trace.
const TRACED: &str =
    "trace=fsync,fdatasync,sync_file_range,msync,openat,write,writev,pwrite64,pwritev,pwritev2,io_uring_enter";

/// The durability evidence in a trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Syncs {
    /// Appends that were marked.
    pub appends: u64,
    /// Marked appends that were durable when they were acknowledged.
    pub durable: u64,
    /// Counts of the successful calls that made data durable, by name.
    pub calls: BTreeMap<String, u64>,
}

/// Marks the start of an append in the trace, by opening a path that does not exist.
pub fn mark(number: u64) {
    let _ = std::fs::File::open(format!("{MARKERS}{number}"));
}

/// A command that runs the current executable under strace and writes the trace to `output`.
pub fn trace_self(output: &Path) -> Result<Command> {
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-s", "0", "-e", TRACED, "-o"]).arg(output).stdin(Stdio::null());
    command.arg(std::env::current_exe().context("cannot locate this executable")?);
    Ok(command)
}

/// Reads a trace and counts the durable appends to files below `directory`.
pub fn read(trace: &Path, directory: &Path, record_bytes: usize) -> Result<Syncs> {
    let trace = std::fs::read(trace).context("cannot read the output of strace")?;
    Ok(count(&String::from_utf8_lossy(&trace), &directory.to_string_lossy(), record_bytes as u64))
}

fn count(trace: &str, directory: &str, record_bytes: u64) -> Syncs {
    let mut parser = Parser { directory, record_bytes, ..Parser::default() };
    trace.lines().for_each(|line| parser.line(line));
    parser.syncs
}

#[derive(Default)]
struct Parser<'a> {
    directory: &'a str,
    record_bytes: u64,
    syncs: Syncs,
    /// Descriptors, with their paths, that were opened with `O_SYNC` or `O_DSYNC`.
    durable_files: HashSet<String>,
    /// Unfinished calls, by thread.
    begun: HashMap<&'a str, StartedCall<'a>>,
    /// The current append.
    append: Option<Append>,
}

/// A system call, and the bytes that had been written when it started.
#[derive(Clone, Copy)]
struct StartedCall<'a> {
    call: &'a str,
    written_before: u64,
}

#[derive(Default)]
struct Append {
    written: u64,
    written_durably: u64,
    synced: bool,
}

impl<'a> Parser<'a> {
    /// Parses `PID call(arguments) = result`, or either half of a call that another thread's output interrupted.
    fn line(&mut self, line: &'a str) {
        let Some((thread, rest)) = line.split_once(' ') else { return };
        let rest = rest.trim_start();
        let written_before = self.append.as_ref().map_or(0, |append| append.written);
        if let Some(call) = rest.strip_suffix("<unfinished ...>") {
            self.begun.insert(thread, StartedCall { call, written_before });
        } else if rest.starts_with("<... ") {
            let Some(begun) = self.begun.remove(thread) else { return };
            self.done(begun, rest);
        } else {
            self.done(StartedCall { call: rest, written_before }, rest);
        }
    }

    /// Handles a completed call. `ending` ends with its result.
    fn done(&mut self, begun: StartedCall<'a>, ending: &str) {
        let Some((name, arguments)) = begun.call.split_once('(') else { return };
        let Some((_, result)) = ending.rsplit_once(" = ") else { return };
        if name == "openat" {
            return self.opened(arguments, result);
        }
        let Some(moved) = result.split([' ', '<']).next().and_then(|number| number.parse::<u64>().ok()) else { return };
        let file = arguments.split_inclusive('>').next().unwrap_or_default();
        let is_ours = file.contains(self.directory);
        match name {
            "fsync" | "fdatasync" if is_ours => self.synced(name, begun.written_before),
            // msync has no file argument.
            "msync" if arguments.contains("MS_SYNC") => self.synced(name, begun.written_before),
            "write" | "writev" | "pwrite64" | "pwritev" | "pwritev2" if is_ours => {
                let is_durable = arguments.contains("RWF_DSYNC")
                    || arguments.contains("RWF_SYNC")
                    || self.durable_files.contains(file);
                self.wrote(name, moved, is_durable);
            }
            _ => {}
        }
    }

    /// Handles `openat`. `arguments` is `AT_FDCWD</..>, "path", FLAGS, MODE`, and `result` is `7</path>` or an error.
    fn opened(&mut self, arguments: &str, result: &str) {
        if arguments.contains(MARKERS) {
            self.next_append();
        } else if arguments.contains("O_SYNC") || arguments.contains("O_DSYNC") {
            self.durable_files.insert(result.trim().to_owned());
        } else {
            // Descriptor numbers are reused.
            self.durable_files.remove(result.trim());
        }
    }

    /// Handles a mark, which means that the previous append was acknowledged.
    fn next_append(&mut self) {
        if let Some(append) = self.append.replace(Append::default()) {
            self.syncs.appends += 1;
            self.syncs.durable += u64::from(append.synced || append.written_durably >= self.record_bytes);
        }
    }

    fn synced(&mut self, name: &str, written_before: u64) {
        let Some(append) = &mut self.append else { return };
        append.synced |= written_before >= self.record_bytes;
        *self.syncs.calls.entry(name.to_owned()).or_default() += 1;
    }

    fn wrote(&mut self, name: &str, bytes: u64, is_durable: bool) {
        let Some(append) = &mut self.append else { return };
        append.written += bytes;
        if is_durable {
            append.written_durably += bytes;
            *self.syncs.calls.entry(format!("durable {name}")).or_default() += 1;
        }
    }
}

impl Syncs {
    /// The calls for a report, such as `200 fdatasync`.
    pub fn call_counts(&self) -> Vec<String> {
        self.calls.iter().map(|(call, count)| format!("{count} {call}")).collect()
    }

    /// Whether every append was durable when it was acknowledged.
    pub fn is_durable(&self) -> bool {
        self.appends > 0 && self.durable == self.appends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: &str =
        "7 openat(AT_FDCWD</>, \"/strandline-peers/append/0\", O_RDONLY|O_CLOEXEC) = -1 ENOENT (No such file)\n";

    /// Counts the syncs of `calls`, placed between two marks.
    fn counted(calls: &str) -> Syncs {
        count(&format!("{OPEN}{calls}{}", OPEN.replace("append/0", "append/1")), "/data/engine", 1024)
    }

    fn is_durable(calls: &str) -> bool {
        let syncs = counted(calls);
        assert_eq!(syncs.appends, 1, "{calls}");
        syncs.is_durable()
    }

    #[test]
    fn a_sync_after_the_write_makes_an_append_durable() {
        let write = "7 pwrite64(3</data/engine/log>, \"\"..., 1040, 0) = 1040\n";
        assert!(is_durable(&format!("{write}7 fdatasync(3</data/engine/log>) = 0\n")));
        assert!(is_durable(&format!("{write}7 msync(0x7f0, 4096, MS_SYNC) = 0\n")));
        assert_eq!(counted(&format!("{write}7 fsync(3</data/engine/log>) = 0\n")).calls["fsync"], 1);
    }

    #[test]
    fn what_does_not_make_this_append_durable_is_not_counted() {
        let write = "7 write(3</data/engine/log>, \"\"..., 1040) = 1040\n";
        let sync = "8 fdatasync(3</data/engine/log>) = 0\n";
        for calls in [
            String::new(),
            write.to_owned(),
            // The sync starts before the write has completed.
            format!("{sync}{write}"),
            format!("8 fdatasync(3</data/engine/log> <unfinished ...>\n{write}8 <... fdatasync resumed>) = 0\n"),
            // The sync fails.
            format!("{write}7 fdatasync(3</data/engine/log>) = -1 EIO (Input/output error)\n"),
            // Another file.
            format!("{write}7 fdatasync(3</data/other/log>) = 0\n"),
            format!("7 write(1</dev/pts/0>, \"\"..., 1040) = 1040\n{sync}"),
            // Less than the record.
            format!("7 write(3</data/engine/log>, \"\"..., 12) = 12\n{sync}"),
            format!("{write}7 msync(0x7f0, 4096, MS_ASYNC) = 0\n"),
            // The sync has not completed.
            format!("{write}7 fdatasync(3</data/engine/log> <unfinished ...>\n"),
        ] {
            assert!(!is_durable(&calls), "{calls}");
        }
        assert!(!count("", "/data/engine", 1024).is_durable(), "nothing was seen");
    }

    #[test]
    fn a_sync_on_another_thread_counts_if_it_starts_after_the_write() {
        let calls = "7 write(3</data/engine/log>, \"\"..., 1040 <unfinished ...>\n\
                     8 io_uring_enter(4, 1, 0, 0, NULL, 8) = 1\n\
                     7 <... write resumed>) = 1040\n\
                     8 fdatasync(3</data/engine/log> <unfinished ...>\n\
                     7 futex(0x7f0, FUTEX_WAIT, 1, NULL <unfinished ...>\n\
                     8 <... fdatasync resumed>) = 0\n";
        assert!(is_durable(calls));
    }

    #[test]
    fn writes_may_be_durable_themselves() {
        let open = "7 openat(AT_FDCWD</>, \"/data/engine/a\", O_RDWR|O_SYNC|O_CLOEXEC) = 9</data/engine/a>\n";
        let write = "7 pwrite64(9</data/engine/a>, \"\"..., 1088, 0) = 1088\n";
        assert!(is_durable(&format!("{open}{write}")));
        assert!(!is_durable(write));
        let again = open.replace("|O_SYNC", "");
        assert!(!is_durable(&format!("{open}{again}{write}")), "the descriptor was reused without O_SYNC");
        let vector = "7 pwritev2(9</data/engine/a>, [{iov_base=\"\"..., iov_len=4096}], 1, 8192, RWF_DSYNC) = 4096\n";
        assert!(is_durable(vector));
        assert!(!is_durable(&vector.replace("RWF_DSYNC", "0")));
    }
}
