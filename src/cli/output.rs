//! Command output: text, JSON, tables, warnings and per-item failures.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::Serialize;

use crate::exit::{Exit, Failed};
use crate::telemetry::escape::{escape_json, is_unprintable};
use crate::telemetry::stderr;

/// File mode for secrets.
pub const PRIVATE: u32 = 0o600;
/// File mode for everything else.
pub const PUBLIC: u32 = 0o644;
/// Placeholder for an empty table cell.
pub const NONE: &str = "-";
/// Distinct warnings remembered, so that each is printed once.
const WARNINGS_MAX: usize = 1_024;
/// Maximum number of failed items that a summary names.
const SUBJECTS_MAX: usize = 50;

static WRITE_FAILED: AtomicBool = AtomicBool::new(false);

/// Prints to standard output. See [`check_write`] for errors.
pub fn print(text: &str) {
    write(text);
}

/// Prints one line of a stream. Returns false when the stream should end.
pub fn print_line(line: &str) -> bool {
    write(&format!("{line}\n"))
}

fn write(text: &str) -> bool {
    let mut out = io::stdout().lock();
    check_write(out.write_all(text.as_bytes()).and_then(|()| out.flush()))
}

/// Returns true if a write to standard output succeeded. A failure is reported once and makes the
/// command exit with an error, except for a closed pipe, as in `| head`.
pub fn check_write(result: io::Result<()>) -> bool {
    let Err(error) = result else { return true };
    if error.kind() != io::ErrorKind::BrokenPipe && !WRITE_FAILED.swap(true, Ordering::Relaxed) {
        stderr::print(&format!("ratequeue: cannot write to standard output: {error}"));
    }
    false
}

/// Returns true if output was lost.
pub fn write_failed() -> bool {
    WRITE_FAILED.load(Ordering::Relaxed)
}

/// Prints a warning to standard error, once.
pub fn warn(warning: &str) {
    static SEEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut seen = SEEN.lock();
    if seen.len() >= WARNINGS_MAX {
        seen.clear();
    }
    if seen.insert(warning.to_owned()) {
        stderr::print(&format!("ratequeue: warning: {}", printable(warning)));
    }
}

/// Prints a remark to standard error, where scripts that read the output do not see it.
pub fn note(text: &str) {
    stderr::print(&format!("ratequeue: {}", printable(text)));
}

/// Formats a value as one line of JSON.
pub fn json_line(value: &impl Serialize) -> String {
    escape_json(&serde_json::to_string(value).unwrap_or_default())
}

/// Formats a value as indented JSON.
pub fn json(value: &impl Serialize) -> String {
    escape_json(&serde_json::to_string_pretty(value).unwrap_or_default()) + "\n"
}

/// Formats a table with aligned columns. Control characters are escaped, because names and metadata
/// come from clients.
pub fn table(titles: &[&str], rows: &[Vec<String>]) -> String {
    let titles: Vec<String> = titles.iter().map(|title| (*title).to_owned()).collect();
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let all = || std::iter::once(&titles).chain(&rows);

    let width = |column: usize| {
        all().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let widths: Vec<usize> =
        (0..titles.len()).map(|column| width(column).unwrap_or_default()).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    all().map(line).collect()
}

/// Formats lines to follow a table, after a blank line. Returns nothing if there are none.
pub fn notes(lines: impl IntoIterator<Item = String>) -> String {
    let lines: String = lines.into_iter().map(|line| line + "\n").collect();
    if lines.is_empty() { lines } else { format!("\n{lines}") }
}

/// Like [`printable`], but keeps the line breaks of a message.
pub fn printable_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// Escapes control and bidirectional formatting characters, as in `\u{1b}`.
pub fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unprintable(c) {
            printable.extend(c.escape_default());
        } else {
            printable.push(c);
        }
    }
    printable
}

/// Formats an optional value.
pub fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| NONE.to_owned(), |value| value.to_string())
}

/// Formats a map as `a=1,b=2`, or a dash if it is empty.
pub fn pairs<'a, V: ToString + 'a>(
    values: impl IntoIterator<Item = (&'a String, &'a V)>,
) -> String {
    let pairs: Vec<String> =
        values.into_iter().map(|(name, value)| format!("{name}={}", value.to_string())).collect();
    if pairs.is_empty() { NONE.to_owned() } else { pairs.join(",") }
}

/// The failures of a command that processes several items and continues after errors.
#[derive(Debug, Default)]
pub struct Failures(Vec<(String, Exit)>);

impl Failures {
    /// Prints and records a failure.
    pub fn say(&mut self, subject: &str, failed: &Failed) {
        let subject = printable(subject);
        eprintln!("ratequeue: {subject}: {}", printable(&failed.text));
        self.0.push((subject, failed.exit));
    }

    /// Fails with a summary if any item failed. `done` is a participle, such as `applied`.
    pub fn sum_up(self, all: usize, done: &str) -> Result<Exit, Failed> {
        let Some((_, exit)) = self.0.first() else { return Ok(Exit::Done) };
        let mut subjects: Vec<&str> =
            self.0.iter().take(SUBJECTS_MAX).map(|(subject, _)| subject.as_str()).collect();
        subjects.extend((self.0.len() > SUBJECTS_MAX).then_some("..."));
        let text =
            format!("{} of {all} could not be {done}: {}", self.0.len(), subjects.join(", "));
        Err(Failed::new(*exit, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell_in_characters() {
        let rows = [
            ["é", "long cell"].map(str::to_owned).to_vec(),
            ["abc", "x"].map(str::to_owned).to_vec(),
        ];
        assert_eq!(table(&["A", "B", "C"], &rows), "A    B          C\né    long cell\nabc  x\n");
    }

    #[test]
    fn escapes_terminal_control_characters() {
        let rows = ["\x1b[2J\u{9b}", "a\nb"].map(str::to_owned).to_vec();
        assert_eq!(table(&["A", "B"], &[rows]), "A                B\n\\u{1b}[2J\\u{9b}  a\\nb\n");
    }
}
