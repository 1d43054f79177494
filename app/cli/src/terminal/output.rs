//! The output of commands: tables, JSON, and errors with hints.

use std::io::{self, ErrorKind, Write};

use dockless_config::failure::Failure;
use dockless_oci::Digest;
use serde::Serialize;

pub(crate) use dockless_api::readable::{count, date, size};
/// The number of spaces between two columns.
const GAP: usize = 2;

/// Writes one line to standard output.
pub(crate) fn line(line: &str) -> Result<(), Failure> {
    text(&format!("{line}\n"))
}

/// Like [`line`], with short digests if it is wider than the terminal.
pub(crate) fn fitted_line(text: &str) -> Result<(), Failure> {
    if is_too_wide(text) { line(&with_short_digests(text)) } else { line(text) }
}

/// False if standard output is no terminal, so that scripts get whole digests.
fn is_too_wide(text: &str) -> bool {
    let Some((_, columns)) = console::Term::stdout().size_checked() else { return false };
    text.lines().any(|line| line.chars().count() > usize::from(columns))
}

/// Cuts each run of at least 64 hexadecimal digits to twelve.
fn with_short_digests(text: &str) -> String {
    let is_digit = |letter: char| letter.is_ascii_hexdigit();
    let mut short = String::new();
    for piece in text.split_inclusive(|letter| !is_digit(letter)) {
        let rest = piece.trim_start_matches(is_digit);
        if piece.len() - rest.len() >= 64 {
            short.extend([&piece[..12], "…", rest]);
        } else {
            short.push_str(piece);
        }
    }
    short
}

/// Writes text to standard output. It is not an error if the reader is gone, as with `| head`.
///
/// # Errors
/// If standard output cannot be written, for example because the disk is full.
pub(crate) fn text(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// Writes a line to standard error, so that scripts do not read it.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Writes a value as JSON to standard output.
pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    text(&json_text(value)?)
}

/// A value as indented JSON, with a line break at the end.
pub(crate) fn json_text(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(text + "\n")
}

/// Writes the error of a command to standard error.
pub(crate) fn failure(failure: &Failure) {
    note(&format!("error: {}", failure.message));
    if let Some(hint) = &failure.hint {
        note(&format!("hint: {hint}"));
    }
}

/// Rows with a header; each column is as wide as its widest cell.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    right: Vec<bool>,
}

impl Table {
    /// An empty table. Columns whose titles begin with `>` are right-aligned.
    pub(crate) fn new(titles: &[&str]) -> Self {
        let right = titles.iter().map(|title| title.starts_with('>')).collect();
        Self {
            rows: vec![titles.iter().map(|title| title.trim_start_matches('>').to_owned()).collect()],
            right,
        }
    }

    /// Adds a row with a cell for each column. Invisible characters are escaped, see [`visible`].
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        debug_assert_eq!(cells.len(), self.right.len(), "a cell for each column");
        self.rows.push(cells.iter().map(|cell| visible(cell)).collect());
    }

    /// The table as text, with short digests if it is wider than the terminal.
    pub(crate) fn render(&self) -> String {
        let text = self.aligned();
        if !is_too_wide(&text) {
            return text;
        }
        let rows = self.rows.iter().map(|row| row.iter().map(|cell| with_short_digests(cell)).collect());
        Self { rows: rows.collect(), right: self.right.clone() }.aligned()
    }

    /// Without spaces at the ends of lines.
    fn aligned(&self) -> String {
        let width =
            |column: usize| self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<_> = (0..self.right.len()).map(width).collect();
        let mut text = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for ((cell, width), right) in row.iter().zip(&widths).zip(&self.right) {
                if *right {
                    line.push_str(&format!("{cell:>width$}"));
                } else {
                    line.push_str(&format!("{cell:<width$}"));
                }
                line.push_str(&" ".repeat(GAP));
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

/// Escapes invisible characters in text from others, which could move the cursor of a terminal or hide a line.
pub(crate) fn visible(text: &str) -> String {
    text.chars().fold(String::with_capacity(text.len()), |mut shown, char| {
        match char {
            '"' | '\'' | '\\' => shown.push(char),
            _ => shown.extend(char.escape_debug()),
        }
        shown
    })
}

/// The first twelve hexadecimal digits of a digest, as docker shows them.
pub(crate) fn digits(digest: &Digest) -> &str {
    &digest.hex()[..12]
}

/// A duration in milliseconds; fractions are only shown below a minute.
pub(crate) fn lasted(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{}.{} s", ms / 1_000, ms % 1_000 / 100),
        _ => elapsed(ms / 1_000),
    }
}

/// A duration in seconds, with its two largest units.
pub(crate) fn elapsed(seconds: u64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} m {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {} m", minutes % 60),
        _ => format!("{days} d {} h", hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_aligned_without_trailing_spaces() {
        let mut table = Table::new(&["NAME", ">SIZE", "NOTE"]);
        table.row(vec!["a".into(), "1 B".into(), String::new()]);
        table.row(vec!["longer".into(), "10 KiB".into(), "x".into()]);
        assert_eq!(table.render(), "NAME      SIZE  NOTE\na          1 B\nlonger  10 KiB  x\n");
    }

    #[test]
    fn digests_are_shortened_wherever_they_stand() {
        let digits = "0123456789abcdef".repeat(4);
        let text = format!("café:sha256-{digits}.sig sha256:{digits}");
        assert_eq!(with_short_digests(&text), "café:sha256-0123456789ab….sig sha256:0123456789ab…");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            visible("a \"b\" 'ü' \\ \u{1b}[2J\u{202e}\r\n"),
            "a \"b\" 'ü' \\ \\u{1b}[2J\\u{202e}\\r\\n"
        );
    }

    #[test]
    fn times_have_two_units() {
        let table = [(0, "0 s"), (59, "59 s"), (60, "1 m 0 s"), (3_661, "1 h 1 m"), (90_000, "1 d 1 h")];
        for (seconds, expected) in table {
            assert_eq!(elapsed(seconds), expected);
        }
    }

    #[test]
    fn short_times_have_fractions() {
        let table = [(999, "999 ms"), (1_000, "1.0 s"), (59_999, "59.9 s"), (60_000, "1 m 0 s")];
        for (ms, expected) in table {
            assert_eq!(lasted(ms), expected);
        }
    }
}
