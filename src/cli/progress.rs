//! Progress of a long command, on standard error.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// Commands with fewer items report no progress.
const ITEMS_MIN: usize = 200;
/// Time between updates of a terminal's progress line.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Number of progress lines in a log.
const LOG_LINES: usize = 10;

/// Counts finished items. It redraws one line on a terminal, and otherwise prints a line for each
/// tenth of the work.
#[derive(Debug)]
pub struct Progress {
    action: &'static str,
    total: usize,
    done: usize,
    is_terminal: bool,
    /// The time of the last redraw, while the line is visible.
    drawn: Option<Instant>,
}

impl Progress {
    /// `action` is a participle, such as `applied`.
    pub fn new(action: &'static str, total: usize) -> Self {
        Self { action, total, done: 0, is_terminal: io::stderr().is_terminal(), drawn: None }
    }

    /// Counts one item.
    pub fn advance(&mut self) {
        self.done += 1;
        let Self { action, total, done, .. } = *self;
        if total < ITEMS_MIN {
            return;
        }
        if !self.is_terminal {
            if done * LOG_LINES / total > (done - 1) * LOG_LINES / total {
                let _ = writeln!(io::stderr(), "ratequeue: {done} of {total} {action}");
            }
        } else if self.drawn.is_none_or(|at| at.elapsed() >= REDRAW_INTERVAL) {
            let _ = write!(io::stderr(), "\r{done} of {total} {action}");
            self.drawn = Some(Instant::now());
        }
    }

    /// Erases the progress line, so that other output can use the terminal.
    pub fn clear(&mut self) {
        if self.drawn.take().is_some() {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
