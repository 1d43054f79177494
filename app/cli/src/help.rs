//! The list of commands in `dockless --help`, grouped by job. clap has only one heading for all of them.

use clap::Command;

/// The headings with their commands, the everyday ones first. Each command that is not hidden needs a place here.
const GROUPS: &[(&str, &[&str])] = &[
    ("Everyday", &["serve", "status", "ls", "tags", "about", "tag", "rm", "trust"]),
    ("Look into images", &["inspect", "files", "cat", "history"]),
    ("Copy images", &["copy", "move-in", "replicate", "export", "import", "login", "logout"]),
    ("Cache other registries", &["mirror", "prefetch"]),
    ("Manage access", &["user", "org", "token", "public"]),
    ("Sign, scan and encrypt", &["sign", "verify", "scan", "encrypt", "decrypt", "recipients"]),
    ("Connect machines", &["swarm", "cluster"]),
    ("Start containers early, and keep their data", &["mount", "unmount", "commit", "snapshotter", "volume"]),
    ("Operate a node", &["config", "settings", "stop", "healthcheck", "changes", "pulls", "engines"]),
    ("Free space, back up and repair", &["du", "prune", "gc", "storage", "backup", "restore", "fsck"]),
    ("Other", &["client", "ndn", "completion", "reference", "version"]),
];

/// The width of the list, which fits a small terminal.
const COLUMNS: usize = 80;

/// Gives the program's command a help text with the groups.
pub(super) fn grouped(program: Command) -> Command {
    let shown = || program.get_subcommands().filter(|command| !command.is_hide_set());
    let width = shown().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut list = String::new();
    for (heading, names) in GROUPS {
        list.push_str(&format!("{heading}:\n"));
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            list.push_str(&row(command.get_name(), width, &about));
        }
        list.push('\n');
    }
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\
         `dockless help COMMAND` describes a command.\n\nOptions:\n{{options}}{{after-help}}"
    ))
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
            assert_eq!(count, 1, "add `{name}` to exactly one group of `GROUPS` in app/cli/src/help.rs");
        }
        for name in listed() {
            assert!(shown.contains(name), "remove `{name}` from `GROUPS` in app/cli/src/help.rs");
        }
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
