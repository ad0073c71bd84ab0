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

/// Formats a table with aligned columns.
pub fn table(titles: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new(titles);
    rows.iter().for_each(|row| table.push(row));
    table.finish()
}

/// A table that keeps only the text of its rows. Control characters are escaped, because names and
/// metadata come from clients.
pub struct Table {
    /// The rows as lines, with tabs between the cells.
    text: String,
    /// The width of each column, unless it is hidden.
    widths: Vec<Option<usize>>,
}

impl Table {
    pub fn new(titles: &[impl AsRef<str>]) -> Self {
        let mut table = Self { text: String::new(), widths: vec![Some(0); titles.len()] };
        table.push(titles);
        table
    }

    pub fn push(&mut self, cells: &[impl AsRef<str>]) {
        for (cell, width) in cells.iter().zip(&mut self.widths) {
            let cell = printable(cell.as_ref());
            *width = width.map(|width| width.max(cell.chars().count()));
            self.text.extend([&cell, "\t"]);
        }
        self.text.push('\n');
    }

    pub fn hide(&mut self, column: usize) {
        self.widths.get_mut(column).map(Option::take);
    }

    pub fn finish(self) -> String {
        let line = |row: &str| {
            let cells = row.split('\t').zip(&self.widths);
            let cells = cells
                .filter_map(|(cell, width)| Some(format!("{cell:width$}  ", width = (*width)?)));
            cells.collect::<String>().trim_end().to_owned() + "\n"
        };
        self.text.lines().map(line).collect()
    }
}

/// The text of [`json`] for a list whose items are not kept.
#[derive(Default)]
pub struct JsonList(String);

impl JsonList {
    pub fn push(&mut self, item: &impl Serialize) {
        self.0 += if self.0.is_empty() { "[\n  " } else { ",\n  " };
        self.0 += &json(item).trim_end().replace('\n', "\n  ");
    }

    pub fn finish(self) -> String {
        if self.0.is_empty() { "[]\n".to_owned() } else { self.0 + "\n]\n" }
    }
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
    fn a_list_has_the_same_text_item_by_item() {
        let items = [serde_json::json!({"a": ["x\ny", {}]}), serde_json::json!(1)];
        for count in 0..=items.len() {
            let (items, mut list) = (Vec::from_iter(items.iter().take(count)), JsonList::default());
            items.iter().for_each(|item| list.push(item));
            assert_eq!(list.finish(), json(&items));
        }
    }

    #[test]
    fn escapes_terminal_control_characters() {
        let rows = ["\x1b[2J\u{9b}", "a\nb"].map(str::to_owned).to_vec();
        assert_eq!(table(&["A", "B"], &[rows]), "A                B\n\\u{1b}[2J\\u{9b}  a\\nb\n");
    }
}
