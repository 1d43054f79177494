//! Text from others must not control a terminal, so only a few files may write to one.

use super::finding::Finding;
use super::source::{RustFile, words};

const WRITERS: [&str; 11] = [
    // These escape what they write.
    "app/cli/src/terminal/output.rs",
    "app/cli/src/terminal/progress.rs",
    "app/node/src/logging.rs",
    "serve/common/src/telemetry/audit.rs",
    // Fixed prompts.
    "app/cli/src/accounts/login.rs",
    // Protocols between programs.
    "app/cli/src/transfer/receive.rs",
    "app/node/src/standby.rs",
    // No part of the product.
    "core/meta/examples/",
    "simulation/",
    "testkit/",
    "xtask/",
];

/// Finds other uses of standard output and standard error.
pub(crate) fn check(source: &RustFile<'_>) -> Vec<Finding> {
    if WRITERS.iter().any(|place| source.path.starts_with(place)) {
        return Vec::new();
    }
    let lines = source.code.lines().enumerate();
    let wrong = lines.filter(|(number, line)| opens_a_stream(line) && !source.in_test(*number));
    let rule = "print through terminal::output, which escapes control characters";
    wrong
        .map(|(number, _)| Finding::refuse(format!("{}:{}", source.path, number + 1), rule.to_owned()))
        .collect()
}

fn opens_a_stream(line: &str) -> bool {
    ["stdout", "stderr"].iter().any(|name| {
        words(line, name).into_iter().any(|at| {
            let (before, after) = (&line[..at], &line[at + name.len()..]);
            let is_function = before.ends_with("::") || (after.starts_with("()") && !before.ends_with('.'));
            is_function && !after.starts_with("().is_terminal()")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_may_only_ask_whether_it_has_a_terminal() {
        for (code, findings) in [
            ("let out = std::io::stdout();", 1),
            ("writeln!(stderr(), x)", 1),
            ("fmt().with_writer(io::stderr)", 1),
            ("io::stderr().is_terminal()", 0),
            ("command.stdout(Stdio::piped()); let stdout = child.stdout;", 0),
        ] {
            assert_eq!(check(&RustFile::new("app/cli/src/a.rs", code)).len(), findings, "{code}");
        }
    }
}
