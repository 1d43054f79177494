//! The recorded results. Each group has its own commit and date, so that one can be measured again alone.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::measure::median;

/// The contents of `results.json`, from which all pages are made.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) groups: Vec<Group>,
}

/// The rows of one subject, from one run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) title: String,
    /// The commit, the date, the command and the machine.
    pub(crate) about: BTreeMap<String, String>,
    pub(crate) rows: Vec<Figures>,
}

/// One row as it was measured.
#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) name: String,
    pub(crate) unit: String,
    /// For each program, one figure a round.
    pub(crate) figures: BTreeMap<String, Vec<f64>>,
    pub(crate) target: Option<String>,
    pub(crate) met: Option<bool>,
}

impl Results {
    /// Without the file, there are none.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let read = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error.to_string()),
        };
        read.map_err(|error| format!("{}: {error}: restore or remove it", path.display()))
    }

    /// Replaces the group with the same title. `titles` gives the order.
    pub(crate) fn replace(&mut self, group: Group, titles: &[&str]) {
        self.groups.retain(|old| old.title != group.title && titles.contains(&old.title.as_str()));
        self.groups.push(group);
        self.groups.sort_by_key(|group| titles.iter().position(|title| *title == group.title));
    }
}

impl Figures {
    pub(crate) fn median(&self, program: &str) -> Option<f64> {
        median(self.figures.get(program)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_replaced_alone_and_keeps_its_place() {
        let group = |title: &str, commit: &str| Group {
            title: title.to_owned(),
            about: BTreeMap::from([("commit".to_owned(), commit.to_owned())]),
            rows: Vec::new(),
        };
        let groups = ["Pulls", "Removed", "Pushes"].map(|title| group(title, "old"));
        let mut results = Results { groups: groups.into() };
        results.replace(group("Pulls", "new"), &["Pulls", "Pushes"]);
        let left: Vec<_> =
            results.groups.iter().map(|group| [&group.title, &group.about["commit"]]).collect();
        assert_eq!(left, [["Pulls", "new"], ["Pushes", "old"]]);
    }
}
