//! Commands that run the binary under test, isolated from the user's settings.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

/// The path of the binary under test.
pub const BINARY: &str = env!("CARGO_BIN_EXE_ratequeue");

/// The time that a process may take to start or to exit on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// Returns a command for the binary, without this process's `RATEQUEUE_*` variables, and with no
/// drain time.
pub fn ratequeue_command() -> Command {
    wrapped_command::<&str>(&[])
}

/// Like [`ratequeue_command`], with SIGHUP not ignored even if the tests run under `nohup`.
pub fn program_at_terminal() -> Command {
    wrapped_command(&["env", "--default-signal=HUP"])
}

/// Like [`ratequeue_command`], in a new session whose controlling terminal is its standard input.
pub fn program_in_session() -> Command {
    wrapped_command(&["setsid", "--ctty", "env", "--default-signal=HUP"])
}

/// Like [`ratequeue_command`], behind a wrapper such as `ip netns exec NAME`. The wrapper must
/// execute the binary in place, so that signals to the child process reach the binary.
pub fn wrapped_command<S: AsRef<str>>(wrapper: &[S]) -> Command {
    let mut words = wrapper.iter().map(S::as_ref).chain([BINARY]);
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RATEQUEUE_") {
            command.env_remove(name);
        }
    }
    command.env("RATEQUEUE_DRAIN", "0").kill_on_drop(true).stdin(Stdio::null());
    command
}

/// Runs the binary with these arguments until it exits.
pub async fn run(args: &[&str], env: &[(&str, &str)]) -> Output {
    run_in(Path::new("."), args, env).await
}

/// Like [`run`], in this working directory.
pub async fn run_in(directory: &Path, args: &[&str], env: &[(&str, &str)]) -> Output {
    let mut command = ratequeue_command();
    command.args(args).envs(env.iter().copied()).current_dir(directory);
    let output = tokio::time::timeout(DEADLINE, command.output()).await;
    output.unwrap_or_else(|_| panic!("ratequeue {args:?} did not exit")).unwrap()
}
