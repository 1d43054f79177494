//! `only=TEXT`: the rows that a run measures.

use super::results::Results;

/// The recorded rows whose names contain a text, or all rows.
#[derive(Default)]
pub(crate) struct Only(Option<Vec<SelectedRow>>);

struct SelectedRow {
    group: String,
    name: String,
}

impl Only {
    pub(super) fn rows_with(text: &str, recorded: &Results) -> Result<Self, String> {
        let rows = recorded.groups.iter().flat_map(|group| group.rows.iter().map(move |row| (group, row)));
        let selected: Vec<_> = rows
            .filter(|(_, row)| row.name.contains(text))
            .map(|(group, row)| SelectedRow { group: group.title.clone(), name: row.name.clone() })
            .collect();
        if selected.is_empty() {
            return Err(format!(
                "no row of docs/benchmarks/results.md contains {text:?}; measure a new row with group="
            ));
        }
        Ok(Self(Some(selected)))
    }

    pub(super) fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn has_group(&self, title: &str) -> bool {
        self.any(|row| row.group == title)
    }

    /// Whether to run a measurement that gives the rows whose names begin with `start`.
    pub(crate) fn has(&self, start: &str) -> bool {
        self.any(|row| row.name.starts_with(start))
    }

    /// As [`Self::has`], for names whose numbers follow the options of the run or the limits of the machine.
    pub(crate) fn has_like(&self, start: &str) -> bool {
        let words = |name: &str| name.replace(|letter: char| letter.is_ascii_digit(), "");
        self.any(|row| words(&row.name).starts_with(&words(start)))
    }

    fn any(&self, fits: impl Fn(&SelectedRow) -> bool) -> bool {
        self.0.as_ref().is_none_or(|rows| rows.iter().any(fits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(text: &str) -> Result<Only, String> {
        Only::rows_with(text, &Results::read(&crate::root().join("docs/benchmarks/results.json"))?)
    }

    #[test]
    fn the_name_of_a_row_selects_its_group_and_measurement() {
        let only = only("manifest PUT, durable, 64 clients, syncs").unwrap();
        assert!(only.has_group("Pushes") && !only.has_group("Cluster"));
        assert!(only.has("manifest PUT") && !only.has("push 4 KiB blob"));
        assert!(Only::default().has_group("Cluster") && Only::default().has("push 4 KiB blob"));
    }

    #[test]
    fn a_row_is_found_with_other_options() {
        let only = only("images: small layers").unwrap();
        assert!(only.has_like("images: small layers to 5 hosts at 1000 Mbit/s"));
        assert!(!only.has_like("images: large layers to 5 hosts at 1000 Mbit/s"));
    }

    #[test]
    fn a_text_of_no_row_is_refused() {
        assert!(only("manifset").is_err_and(|error| error.contains("results.md")));
    }
}
