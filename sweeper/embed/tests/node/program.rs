//! Runs the `strandline` command in a copy of this test program, since Cargo builds no other package's programs for it.

use std::process::Command;

/// What the test harness prints before a command's own output.
pub(crate) const PREAMBLE: &str = "\nrunning 1 test\n";

/// Set in the copy.
const IS_COMMAND: &str = "TEST_IS_COMMAND";

/// To the test harness, the arguments that the caller adds are filters that match no test.
pub(crate) fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.args(["--exact", "--nocapture", "--quiet", "program::a_copy_of_this_program_runs_commands", "--"]);
    command.env(IS_COMMAND, "1");
    command
}

#[test]
fn a_copy_of_this_program_runs_commands() {
    if std::env::var_os(IS_COMMAND).is_some() {
        // The separator takes the place of the program's name.
        let arguments: Vec<_> = std::env::args_os().skip_while(|argument| argument != "--").collect();
        std::process::exit(strandline_ops::commands::main(&arguments) as i32);
    }
    let output = crate::common::run(&["ls"], &[]);
    assert_eq!((output.code, output.out.as_str()), (2, ""));
    assert!(output.err.contains("no store specified"), "{}", output.err);
}
