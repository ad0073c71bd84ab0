//! Prints the outcome of each definition in `resource apply`.

use std::io::{IsTerminal, stdout};

use futures::{Stream, StreamExt};
use ratequeue_api::client::ClientError;

use super::entry::Entry;
use crate::cli::failed;
use crate::cli::output::Failures;
use crate::cli::progress::Progress;
use crate::cli::resource::print_changes;
use crate::exit::{Exit, Failed};

/// The effect of one definition.
#[derive(Debug)]
pub enum Outcome {
    Unchanged,
    Created(Vec<String>),
    Changed(Vec<String>),
    /// It depends on a definition that has failed, as the text explains.
    Skipped(String),
}

/// The reason why a definition was not applied.
pub enum Failure {
    Definition(ClientError),
    /// No node responds, so that trying further definitions is pointless.
    Cluster(ClientError),
}

/// Prints outcomes in order, with progress and a summary of the failures.
pub struct Report {
    total: usize,
    left: usize,
    changed: usize,
    dry_run: bool,
    pub progress: Progress,
    /// Standard output would overwrite the progress line.
    shares_terminal: bool,
    failures: Failures,
}

impl Report {
    pub fn new(total: usize, dry_run: bool) -> Self {
        let progress = Progress::new(if dry_run { "checked" } else { "processed" }, total);
        Self {
            total,
            left: total,
            changed: 0,
            dry_run,
            progress,
            shares_terminal: stdout().is_terminal(),
            failures: Failures::default(),
        }
    }

    /// Prints each outcome, and returns the definitions that have failed. Stops at the first one for
    /// which no node responded.
    pub async fn print<'a>(
        &mut self,
        outcomes: impl Stream<Item = (&'a Entry, Result<Outcome, Failure>)>,
    ) -> Result<Vec<&'a Entry>, Failed> {
        let mut unapplied = Vec::new();
        let mut outcomes = std::pin::pin!(outcomes);
        let would = if self.dry_run { "would be " } else { "" };
        while let Some((entry, outcome)) = outcomes.next().await {
            let name = entry.label();
            let has_failed = matches!(outcome, Ok(Outcome::Skipped(_)) | Err(_));
            unapplied.extend(has_failed.then_some(entry));
            if self.shares_terminal || has_failed {
                self.progress.clear();
            }
            self.changed +=
                usize::from(matches!(outcome, Ok(Outcome::Created(_) | Outcome::Changed(_))));
            match outcome {
                Ok(Outcome::Unchanged) => print_changes(&name, "unchanged", &[]),
                Ok(Outcome::Created(fields)) => {
                    print_changes(&name, &format!("{would}created"), &fields);
                }
                Ok(Outcome::Changed(changes)) => {
                    print_changes(&name, &format!("{would}changed"), &changes);
                }
                Ok(Outcome::Skipped(why)) => {
                    let text = format!("{would}skipped, because {why} could not be applied");
                    self.failures.say(&name, &Failed::new(Exit::Refused, text));
                }
                Err(Failure::Cluster(error)) => return Err(self.aborted(error)),
                Err(Failure::Definition(error)) => self.failures.say(&name, &failed(error)),
            }
            self.left -= 1;
            self.progress.advance();
        }
        Ok(unapplied)
    }

    fn aborted(&self, error: ClientError) -> Failed {
        let (Failed { exit, text }, Self { left, total, .. }) = (failed(error), self);
        // Concurrent requests may have succeeded without being reported.
        Failed::new(exit, format!("{text}; up to {left} of {total} resources were not applied"))
    }

    /// Returns the number of definitions that were created or changed, unless one has failed.
    pub fn finish(self) -> Result<usize, Failed> {
        self.failures.sum_up(self.total, "applied").map(|_| self.changed)
    }
}
