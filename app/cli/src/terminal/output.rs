//! The output of commands: tables, JSON, and errors with hints.
//!
//! Commands write to standard output and standard error only through this module, which escapes invisible characters.
//! `cargo xtask tidy` checks that.

use std::io::{self, ErrorKind, IsTerminal as _, Write};

use dockless_api::visible::{Escaping, Form, escaped};
use dockless_config::failure::Failure;
use dockless_oci::Digest;
use serde::Serialize;
use serde_json::{Map, Value};

pub(crate) use dockless_api::readable::{count, date, size};
/// The number of spaces between two columns.
const GAP: usize = 2;

/// A longer cell does not widen its column, so that it shifts only its own row. The longest name of an image fits.
const COLUMN_CHARS_MAX: usize = 400;

/// A long table is printed in parts of this many rows, which is one page of a list.
const ROWS_AT_ONCE: usize = 1_000;

/// The JSON of a long list is printed in parts of about this size.
const JSON_BYTES_AT_ONCE: usize = 256 << 10;

/// Standard output, for text.
pub(crate) fn out() -> impl Write {
    Escaping::new(io::stdout(), Form::Lines)
}

/// Standard error.
pub(crate) fn err(form: Form) -> impl Write {
    Escaping::new(io::stderr(), form)
}

/// Standard output, for the content of a file. A pipe or a file gets the exact bytes.
pub(crate) fn content() -> Box<dyn Write> {
    if io::stdout().is_terminal() { Box::new(out()) } else { Box::new(io::stdout()) }
}

/// Like [`text`], for a file that programs read again. See [`content`].
pub(crate) fn document(text: &str) -> Result<(), Failure> {
    write(content(), text)
}

/// Moves the cursor to the top of an empty screen.
pub(crate) fn clear_screen() -> Result<(), Failure> {
    write(io::stdout(), "\x1b[H\x1b[2J")
}

/// Replaces the last line of standard error, which must be a terminal.
pub(crate) fn replace_line(text: &str) {
    // An error means that the terminal is gone, so it does not matter.
    let _ = write(io::stderr(), &format!("\r\x1b[K{}", visible(text)));
}

/// Writes one line to standard output. If it has line breaks, the further lines are marked.
pub(crate) fn line(line: &str) -> Result<(), Failure> {
    write(Escaping::new(io::stdout(), Form::Message), &format!("{line}\n"))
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

/// Writes text to standard output. Its foreign parts must have passed [`visible`]. It is not an error if the reader is
/// gone, as with `| head`.
///
/// # Errors
/// If standard output cannot be written, for example because the disk is full.
pub(crate) fn text(text: &str) -> Result<(), Failure> {
    write(out(), text)
}

fn write(mut out: impl Write, text: &str) -> Result<(), Failure> {
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// Writes a [`line`] to standard error, so that scripts do not read it.
pub(crate) fn note(text: &str) {
    let _ = err(Form::Message).write_all(format!("{text}\n").as_bytes());
}

/// Writes a value as JSON to standard output.
pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    text(&json_text(value)?)
}

/// A value as indented JSON, with a line break at the end.
pub(crate) fn json_text(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(escaped(&text, Form::Json).into_owned() + "\n")
}

/// Prints a JSON object with one long list, without holding the list.
pub(crate) struct JsonList {
    /// The fields that lead to the list.
    path: Vec<&'static str>,
    unprinted: String,
    is_empty: bool,
}

fn line_break(depth: usize) -> String {
    format!("\n{}", "  ".repeat(depth))
}

impl JsonList {
    /// `key` is the field with the list.
    pub(crate) fn new(key: &'static str) -> Self {
        Self::at(&[key])
    }

    /// For a list within nested objects.
    pub(crate) fn at(path: &[&'static str]) -> Self {
        let mut unprinted = String::new();
        for (depth, key) in path.iter().enumerate() {
            unprinted.push_str(&format!("{{{}\"{key}\": ", line_break(depth + 1)));
        }
        Self { path: path.to_vec(), unprinted: unprinted + "[", is_empty: true }
    }

    pub(crate) fn extend(&mut self, items: impl IntoIterator<Item = impl Serialize>) -> Result<(), Failure> {
        let line_break = line_break(self.path.len() + 1);
        for item in items {
            if !self.is_empty {
                self.unprinted.push(',');
            }
            self.is_empty = false;
            for line in json_text(&item)?.lines() {
                self.unprinted.extend([line_break.as_str(), line]);
            }
            if self.unprinted.len() >= JSON_BYTES_AT_ONCE {
                text(&std::mem::take(&mut self.unprinted))?;
            }
        }
        Ok(())
    }

    /// Ends the object with the other fields of `rest`.
    pub(crate) fn finish(self, rest: &impl Serialize) -> Result<(), Failure> {
        text(&self.end(rest)?)
    }

    fn end(self, rest: &impl Serialize) -> Result<String, Failure> {
        let mut rest = serde_json::to_value(rest).map_err(|error| Failure::failed(error.to_string()))?;
        let mut end = "\n".to_owned();
        for (depth, key) in self.path.iter().enumerate() {
            let mut fields = if let Value::Object(fields) = rest { fields } else { Map::new() };
            rest = fields.remove(*key).unwrap_or_default();
            let others =
                if fields.is_empty() { "\n}".to_owned() } else { json_text(&fields)?.replacen('{', ",", 1) };
            end.insert_str(0, &others.trim_end().replace('\n', &line_break(depth)));
        }
        let before_bracket = if self.is_empty { String::new() } else { line_break(self.path.len()) };
        Ok(format!("{}{before_bracket}]{end}", self.unprinted))
    }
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
    /// The widths of the columns in the rows that were printed already.
    printed_widths: Vec<usize>,
}

impl Table {
    /// An empty table. Columns whose titles begin with `>` are right-aligned.
    pub(crate) fn new(titles: &[&str]) -> Self {
        let right = titles.iter().map(|title| title.starts_with('>')).collect();
        Self {
            rows: vec![titles.iter().map(|title| title.trim_start_matches('>').to_owned()).collect()],
            right,
            printed_widths: vec![0; titles.len()],
        }
    }

    /// Adds a row with a cell for each column. Invisible characters are escaped, see [`visible`].
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        debug_assert_eq!(cells.len(), self.right.len(), "a cell for each column");
        self.rows.push(cells.iter().map(|cell| visible(cell)).collect());
    }

    /// Prints the rows so far and forgets them, if they are many. Later rows can make a column wider.
    pub(crate) fn print_if_long(&mut self) -> Result<(), Failure> {
        if self.rows.len() < ROWS_AT_ONCE {
            return Ok(());
        }
        let (part, widths) = self.fitted();
        self.rows.clear();
        self.printed_widths = widths;
        text(&part)
    }

    /// The rows that were not printed yet, with short digests if they are wider than the terminal.
    pub(crate) fn render(&self) -> String {
        self.fitted().0
    }

    fn fitted(&self) -> (String, Vec<usize>) {
        let (text, widths) = self.aligned(&self.rows);
        if !is_too_wide(&text) {
            return (text, widths);
        }
        let rows = self.rows.iter().map(|row| row.iter().map(|cell| with_short_digests(cell)).collect());
        self.aligned(&Vec::from_iter(rows))
    }

    /// The text, without spaces at the ends of lines, and the widths of its columns.
    fn aligned(&self, rows: &[Vec<String>]) -> (String, Vec<usize>) {
        let mut widths = self.printed_widths.clone();
        for row in rows {
            for (cell, width) in row.iter().zip(&mut widths) {
                let length = cell.chars().count();
                if length <= COLUMN_CHARS_MAX {
                    *width = length.max(*width);
                }
            }
        }
        let mut text = String::new();
        for row in rows {
            let mut line = String::new();
            for ((cell, width), right) in row.iter().zip(&widths).zip(&self.right) {
                let padding = width.saturating_sub(cell.chars().count());
                let (before, after) = if *right { (padding, GAP) } else { (0, padding + GAP) };
                line.extend(std::iter::repeat_n(' ', before));
                line.push_str(cell);
                line.extend(std::iter::repeat_n(' ', after));
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        (text, widths)
    }
}

/// Keeps text from others on its line: escapes line breaks too, which [`text`] passes on.
pub(crate) fn visible(text: &str) -> String {
    escaped(text, Form::Word).into_owned()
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
    fn a_very_long_cell_shifts_only_its_row() {
        let long = "x".repeat(70_000);
        let mut table = Table::new(&["NAME", "NOTE"]);
        table.row(vec![long.clone(), "a".into()]);
        table.row(vec!["short".into(), "b".into()]);
        assert_eq!(table.render(), format!("NAME   NOTE\n{long}  a\nshort  b\n"));
    }

    #[test]
    fn a_list_in_parts_is_the_json_of_the_whole() {
        use serde_json::json;
        for whole in [json!({ "a": [] }), json!({ "a": [{ "x": "\n{" }, 2], "b": { "c": [1] }, "d": null })] {
            let mut list = JsonList::new("a");
            list.extend(whole["a"].as_array().unwrap()).unwrap();
            assert_eq!(list.end(&whole).unwrap(), json_text(&whole).unwrap());
        }
    }

    #[test]
    fn a_list_may_be_within_an_object() {
        let whole = serde_json::json!({ "a": { "b": [{ "x": 1 }], "c": [2] }, "d": null });
        let mut list = JsonList::at(&["a", "b"]);
        list.extend(whole["a"]["b"].as_array().unwrap()).unwrap();
        assert_eq!(list.end(&whole).unwrap(), json_text(&whole).unwrap());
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
