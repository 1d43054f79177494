//! Entry points for fuzzing. The unit test replays the committed corpus and mutations of it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::Settings;
use crate::shared::rows::Rows;

/// A function that takes any bytes and panics only when an invariant is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 1] = [("rows", rows)];

/// The input has the rows of the shared settings by their keys. Whatever other members have written, a node can use them,
/// show them and replace them.
pub fn rows(bytes: &[u8]) {
    let Ok(rows) = serde_json::from_slice::<BTreeMap<String, Value>>(bytes) else { return };
    let mut rows =
        Rows(rows.into_iter().map(|(key, row)| (format!("settings/{key}"), row.to_string())).collect());
    Settings::default().combined_with(&rows.usable().settings);
    let document = rows.document();
    let _invalid = document.hidden().text("");
    for change in rows.changes_to(&document, &[], "1") {
        match change.after {
            Some(text) => rows.0.insert(change.key, text),
            None => rows.0.remove(&change.key),
        };
    }
    assert!(rows.document().table() == document.table(), "writing the same settings changes them");
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
