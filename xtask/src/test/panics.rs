//! The panic messages of failed tests, for the end of a run. A long log is often cut before it reaches them.

const PANICS_MAX: usize = 10;
const LINES_MAX: usize = 12;
const CHARACTERS_MAX: usize = 400;

/// The first lines of the first panics in the output of the test runners.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Panics {
    messages: Vec<Vec<String>>,
    /// Whether the next line may belong to the last message.
    is_open: bool,
}

impl Panics {
    /// Takes one line of output, without its indentation.
    pub(super) fn read(&mut self, line: &str) {
        if line.starts_with("thread '") && line.contains(" panicked at ") {
            self.is_open = self.messages.len() < PANICS_MAX;
            self.messages.extend(self.is_open.then(Vec::new));
        } else if line.is_empty() || line.starts_with("note: run with") || line == "stack backtrace:" {
            self.is_open = false;
        }
        if self.is_open
            && let Some(message) = self.messages.last_mut().filter(|message| message.len() < LINES_MAX)
        {
            message.push(line.chars().take(CHARACTERS_MAX).collect());
        }
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = String> {
        self.messages.iter().map(|lines| lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: &str = "thread 'push::one' (41) panicked at tests/push.rs:7:5:";

    fn messages(lines: &[&str]) -> Vec<String> {
        let mut panics = Panics::default();
        lines.iter().for_each(|line| panics.read(line));
        panics.messages().collect()
    }

    #[test]
    fn a_message_is_kept_without_the_output_around_it() {
        let lines =
            ["stderr", START, "status 503", "note: run with `RUST_BACKTRACE=1`", "PASS [ 1s] push::two"];
        assert_eq!(messages(&lines), [format!("{START}\nstatus 503")]);
    }

    #[test]
    fn many_long_messages_are_cut() {
        let long = "ä".repeat(1000);
        let kept = messages(&[&[START][..], &[long.as_str(); 50]].concat().repeat(50));
        let cut = format!("{START}{}", format!("\n{}", "ä".repeat(CHARACTERS_MAX)).repeat(LINES_MAX - 1));
        assert_eq!(kept, vec![cut; PANICS_MAX]);
    }
}
