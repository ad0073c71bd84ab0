//! Exit codes, and their tables for `--help`.

use std::process::ExitCode;

use crate::config::FileError;

/// The result of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success, including a clean stop after SIGTERM.
    Done,
    /// A failure without a more specific code.
    Failed,
    /// Invalid usage or configuration.
    Usage,
    /// The server rejected the request.
    Refused,
    /// No node completed the request.
    Unavailable,
    /// The API key is missing, invalid or lacks permission.
    NotAllowed,
    /// The lease was not granted in time.
    WaitRanOut,
    /// The lease was lost.
    LeaseLost,
    /// The data directory is corrupt, locked or belongs to another node.
    Data,
    /// A literal code, such as that of a child process.
    Code(u8),
}

/// The shell's exit code for a command that cannot be run.
pub const CANNOT_RUN: Exit = Exit::Code(126);
/// The shell's exit code for a command that is not found.
pub const NOT_FOUND: Exit = Exit::Code(127);

/// The exit codes of all commands except `acquire`.
const CODES: [(&str, &str); 4] = [
    ("0", "success, also after SIGTERM or Ctrl-C"),
    ("1", "failure: rejected, unreachable, partly failed, or an incomplete usage report"),
    ("2", "invalid usage or configuration"),
    (
        "78",
        "the data directory is corrupt, locked, too new or another node's; a restart will not help",
    ),
];

/// The exit codes of `acquire`, chosen not to collide with those of its command. 64 to 77 follow
/// sysexits.h where possible.
const ACQUIRE_CODES: [(&str, &str); 11] = [
    ("64", "invalid usage or configuration"),
    ("65", "rejected: the resource does not exist, or the load is too large"),
    ("69", "unavailable: no node is reachable, or there is no quorum"),
    ("70", "other failure"),
    ("75", "not granted within --wait"),
    ("76", "the lease was lost, and the command was stopped or not started"),
    ("77", "the API key is missing, invalid or lacks permission"),
    ("126", "the command cannot be run"),
    ("127", "the command was not found"),
    ("128+N", "terminated by signal N: 129 SIGHUP, 130 Ctrl-C, 143 SIGTERM"),
    ("others", "the exit code of the command"),
];

impl Exit {
    fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed | Self::Refused | Self::Unavailable | Self::NotAllowed => 1,
            Self::Usage => 2,
            Self::WaitRanOut => 75,
            Self::LeaseLost => 76,
            Self::Data => 78,
            Self::Code(code) => code,
        }
    }

    /// Converts to the codes of `acquire`.
    pub fn beside_a_command(self) -> Self {
        match self {
            Self::Usage => Self::Code(64),
            Self::Refused => Self::Code(65),
            Self::Unavailable => Self::Code(69),
            Self::Failed => Self::Code(70),
            Self::NotAllowed => Self::Code(77),
            Self::Done | Self::WaitRanOut | Self::LeaseLost | Self::Data | Self::Code(_) => self,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// Returns the table for `ratequeue --help`.
pub fn help() -> String {
    section(&CODES) + "\n`ratequeue acquire` has its own exit codes; see its --help."
}

/// Returns the table for `ratequeue acquire --help`.
pub fn acquire_help() -> String {
    section(&ACQUIRE_CODES)
}

fn section(codes: &[(&str, &str)]) -> String {
    let lines = codes.iter().map(|(code, meaning)| format!("\n  {code:<6}  {meaning}"));
    format!("Exit codes:{}", lines.collect::<String>())
}

/// An error message with its exit code.
#[derive(Debug)]
pub struct Failed {
    pub exit: Exit,
    pub text: String,
}

impl Failed {
    pub fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into() }
    }

    /// Converts to the exit codes of `acquire`.
    pub fn beside_a_command(self) -> Self {
        Self { exit: self.exit.beside_a_command(), ..self }
    }
}

impl From<FileError> for Failed {
    fn from(error: FileError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exit_code_is_in_the_table_of_its_command() {
        let is_in = |table: &[(&str, &str)], exit: Exit| {
            table.iter().any(|(code, _)| *code == exit.code().to_string())
        };

        for exit in [
            Exit::Done,
            Exit::Failed,
            Exit::Usage,
            Exit::Refused,
            Exit::Unavailable,
            Exit::NotAllowed,
            Exit::Data,
        ] {
            assert!(is_in(&CODES, exit), "{exit:?}");
        }

        for exit in [
            Exit::Failed,
            Exit::Usage,
            Exit::Refused,
            Exit::Unavailable,
            Exit::NotAllowed,
            Exit::WaitRanOut,
            Exit::LeaseLost,
            CANNOT_RUN,
            NOT_FOUND,
        ] {
            let beside = exit.beside_a_command();
            assert!(is_in(&ACQUIRE_CODES, beside) && beside.code() >= 64, "{exit:?}");
        }
    }
}
