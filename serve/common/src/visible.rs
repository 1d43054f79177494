//! Makes text from others safe for a terminal.
//!
//! Images, scanners, users and other servers supply names and messages. Control characters in them could move the
//! cursor or hide a line. Everything that the commands print, the log, and the messages of error responses pass
//! [`escaped`].

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, Write};

/// The start of each further line of a message.
const CONTINUATION: &str = "  | ";

/// What a text is, which decides what stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A name or a cell of a table, which must stay on its line.
    Word,
    /// One message, which may quote foreign text. Its further lines are marked, so that none passes for another message.
    Message,
    /// Text that keeps its line breaks and tabs. Its foreign parts must have been escaped in another form.
    Lines,
    /// JSON. The result is JSON with the same value.
    Json,
}

/// Replaces invisible characters by escape sequences such as `\u{1b}`. A second call changes nothing.
#[must_use]
pub fn escaped(text: &str, form: Form) -> Cow<'_, str> {
    let mut shown = String::new();
    let mut copied = 0;
    for (at, letter) in text.char_indices() {
        if letter == '\n' && form == Form::Message {
            let rest = &text[at + 1..];
            if !rest.is_empty() && !rest.starts_with(CONTINUATION) {
                shown.extend([&text[copied..=at], CONTINUATION]);
                copied = at + 1;
            }
        }
        // Without a line feed, a carriage return would overwrite its line.
        let is_layout =
            letter == '\n' || letter == '\t' || (letter == '\r' && text[at..].starts_with("\r\n"));
        if (is_layout && form != Form::Word) || !is_invisible(letter) {
            continue;
        }
        shown.push_str(&text[copied..at]);
        copied = at + letter.len_utf8();
        if form == Form::Json {
            for unit in letter.encode_utf16(&mut [0; 2]) {
                let _infallible = write!(shown, "\\u{unit:04x}");
            }
        } else {
            shown.extend(letter.escape_debug());
        }
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(shown + &text[copied..]) }
}

fn is_invisible(letter: char) -> bool {
    if letter.is_ascii() {
        return letter.is_ascii_control();
    }
    // The standard library knows what is printable. It accepts a combining mark only after a letter.
    letter.escape_debug().len() > 1 && format!("a{letter}").escape_debug().count() > 2
}

/// Whether `bytes` are one line of printable ASCII, which [`escaped`] would not change.
fn is_plain_line(bytes: &[u8], form: Form) -> bool {
    let line = match bytes {
        [line @ .., b'\n'] if form != Form::Word => line,
        line => line,
    };
    line.iter().all(|byte| matches!(byte, b' '..=b'~'))
}

/// A writer that passes on [`escaped`] text. Bytes that are not UTF-8 become replacement characters. With
/// [`Form::Message`], each write must be a whole message.
pub struct Escaping<W: Write> {
    inner: W,
    form: Form,
    /// The end of the last write, if its meaning depends on the next bytes.
    pending: Vec<u8>,
}

impl<W: Write> Escaping<W> {
    pub fn new(inner: W, form: Form) -> Self {
        Self { inner, form, pending: Vec::new() }
    }

    fn pass_on(&mut self, length: usize) -> io::Result<()> {
        let bytes = Vec::from_iter(self.pending.drain(..length));
        self.inner.write_all(escaped(&String::from_utf8_lossy(&bytes), self.form).as_bytes())
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Each request writes a line to the log, and nearly all are plain.
        if self.pending.is_empty() && is_plain_line(bytes, self.form) {
            self.inner.write_all(bytes)?;
            return Ok(bytes.len());
        }
        self.pending.extend_from_slice(bytes);
        let undecided = match self.pending.last() {
            Some(b'\r') => 1,
            _ => self.pending.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len()),
        };
        self.pass_on(self.pending.len() - undecided)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<W: Write> Drop for Escaping<W> {
    fn drop(&mut self) {
        // Nobody is left to report an error to.
        let _ = self.pass_on(self.pending.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "e\u{301} \"ü\"\t\u{1b}[2J\u{9b}\u{202e}\u{e0041}\r.\r\n";

    #[test]
    fn only_lines_keep_their_layout() {
        let start = "e\u{301} \"ü\"";
        let middle = r"\u{1b}[2J\u{9b}\u{202e}\u{e0041}\r.";
        assert_eq!(escaped(TEXT, Form::Lines), format!("{start}\t{middle}\r\n"));
        assert_eq!(escaped(TEXT, Form::Word), format!("{start}\\t{middle}\\r\\n"));
    }

    #[test]
    fn a_message_marks_its_further_lines_once() {
        let shown = escaped("one\nerror: two\r\n\n\u{1b}\n", Form::Message);
        assert_eq!(shown, "one\n  | error: two\r\n  | \n  | \\u{1b}\n");
        assert_eq!(escaped(&shown, Form::Message), shown);
    }

    #[test]
    fn json_keeps_its_value() {
        let json = serde_json::to_string(TEXT).unwrap();
        let shown = escaped(&json, Form::Json);
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), TEXT);
        assert_eq!(escaped(&shown, Form::Word), shown);
    }

    #[test]
    fn a_writer_escapes_ascii_like_any_text() {
        for form in [Form::Word, Form::Message, Form::Lines] {
            for text in ["plain\n", "two\nlines\n", "\u{1b}[2J\n", "\u{7f}", "\n"] {
                let mut written = Vec::new();
                Escaping::new(&mut written, form).write_all(text.as_bytes()).unwrap();
                assert_eq!(String::from_utf8(written).unwrap(), escaped(text, form));
            }
        }
    }

    #[test]
    fn a_write_may_end_within_a_character() {
        let mut written = Vec::new();
        let mut writer = Escaping::new(&mut written, Form::Lines);
        TEXT.bytes().chain([0x9b]).for_each(|byte| writer.write_all(&[byte]).unwrap());
        drop(writer);
        assert_eq!(String::from_utf8(written).unwrap(), escaped(TEXT, Form::Lines) + "\u{fffd}");
    }
}
