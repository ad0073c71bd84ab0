//! `ratequeue man`.

use std::path::PathBuf;

use clap::{Args, CommandFactory};

use super::Cli;
use crate::exit::{Exit, Failed};

/// Generate a man page for each command
#[derive(Debug, Args)]
pub struct Man {
    /// Output directory; created if missing
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

impl Man {
    pub fn run(self) -> Result<Exit, Failed> {
        let written = std::fs::create_dir_all(&self.folder)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &self.folder));
        written.map_err(|error| {
            Failed::new(Exit::Failed, format!("{}: {error}", self.folder.display()))
        })?;
        Ok(Exit::Done)
    }
}
