//! The lists of commands: a few in `dockless --help`, and all in `dockless help all`, grouped by job.

use clap::Command;

/// The headings with their commands, the everyday ones first. Each command that is not hidden needs a place here.
const GROUPS: &[(&str, &[&str])] = &[
    ("Everyday", &["serve", "status", "ls", "tags", "about", "tag", "rm", "bin", "rename", "trust", "check"]),
    ("Look into images", &["inspect", "files", "cat", "history", "running"]),
    ("Copy images", &["send", "copy", "move-in", "replicate", "export", "import", "login", "logout"]),
    ("Cache other registries", &["mirror", "prefetch"]),
    ("Manage access", &["user", "org", "token", "public", "unreserve"]),
    ("Sign, scan and encrypt", &["sign", "verify", "scan", "vulnerable", "encrypt", "decrypt", "recipients"]),
    ("Connect machines", &["join", "swarm", "cluster"]),
    ("Start containers early, and keep their data", &["mount", "unmount", "commit", "snapshotter", "volume"]),
    (
        "Operate a node",
        &["config", "settings", "stop", "healthcheck", "changes", "pulls", "uploads", "engines"],
    ),
    ("Free space, back up and repair", &["du", "prune", "gc", "storage", "backup", "restore", "fsck"]),
    ("Other", &["client", "ndn", "completion", "reference", "version"]),
];

/// The commands in `dockless --help`.
const FIRST: [&str; 13] = [
    "serve", "status", "ls", "tags", "tag", "rm", "send", "copy", "user", "trust", "swarm", "cluster", "join",
];

/// The end of `dockless --help`.
const AFTER_FIRST: &str = "\
Start with `dockless serve`, then: docker push 127.0.0.1:5000/you/app:1

  dockless help COMMAND    describes a command
  dockless help all        lists all commands, options and exit codes
";

/// The width of the list, which fits a small terminal.
const COLUMNS: usize = 80;

/// Gives the program's command a help text that fits on one screen.
pub(crate) fn short(program: Command) -> Command {
    let list = rows(&program, &FIRST, FIRST.iter().map(|name| name.len()).max().unwrap_or_default());
    program.help_template(format!(
        "A container registry without a central service\n\n{{usage-heading}} {{usage}}\n\n{list}\n{AFTER_FIRST}"
    ))
}

/// Gives the program's command a help text with the groups.
pub(crate) fn grouped(program: Command) -> Command {
    let shown = || program.get_subcommands().filter(|command| !command.is_hide_set());
    let width = shown().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut list = String::new();
    for (heading, names) in GROUPS {
        list.push_str(&format!("{heading}:\n{}\n", rows(&program, names, width)));
    }
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\
         `dockless help COMMAND` describes a command.\n\nOptions:\n{{options}}{{after-help}}"
    ))
}

fn rows(program: &Command, names: &[&str], width: usize) -> String {
    let about = |command: &Command| command.get_about().map(ToString::to_string).unwrap_or_default();
    let commands = names.iter().filter_map(|name| program.find_subcommand(name));
    commands.map(|command| row(command.get_name(), width, &about(command))).collect()
}

/// A name and its description, which is wrapped within its own column.
fn row(name: &str, width: usize, about: &str) -> String {
    let (mut row, mut line) = (String::new(), format!("  {name:width$} "));
    let indent = line.len();
    for word in about.split_whitespace() {
        if line.len() > indent && line.len() + 1 + word.len() > COLUMNS {
            row.push_str(&format!("{line}\n"));
            line = " ".repeat(indent);
        }
        line.push_str(&format!(" {word}"));
    }
    format!("{row}{line}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let program = crate::command();
        let shown = program.get_subcommands().filter(|command| !command.is_hide_set());
        let shown: Vec<_> = shown.map(Command::get_name).collect();
        let listed = || GROUPS.iter().flat_map(|(_, names)| names.iter());
        for name in &shown {
            let count = listed().filter(|listed| *listed == name).count();
            assert_eq!(
                count, 1,
                "add `{name}` to exactly one group of `GROUPS` in app/cli/src/terminal/help.rs"
            );
        }
        for name in listed() {
            assert!(shown.contains(name), "remove `{name}` from `GROUPS` in app/cli/src/terminal/help.rs");
        }
    }

    #[test]
    fn the_first_help_fits_on_a_small_screen() {
        let help = short(crate::command()).render_help().to_string();
        assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= COLUMNS), "{help}");
        assert!(FIRST.iter().all(|name| help.contains(&format!("\n  {name} "))), "{help}");
    }

    #[test]
    fn a_long_description_continues_in_its_column() {
        let (first, second) = ("x".repeat(60), "y".repeat(20));
        assert_eq!(
            row("ls", 4, &format!("{first} {second} z")),
            format!("  ls    {first}\n        {second} z\n")
        );
    }
}
