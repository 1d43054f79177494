//! Lengths of time in the settings of the registry.

use toml::Value;

use super::keys::KEYS;
use super::{Document, invalid};
use crate::ConfigError;
use crate::retention::DELETING;
use crate::units::{InvalidPeriod, Period};

/// A sentence for each time in the value of `name` that deletes, and that may have been meant as months.
fn ambiguous(name: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Table(fields) => fields.iter().flat_map(|(name, value)| ambiguous(name, value)).collect(),
        Value::Array(values) => values.iter().flat_map(|value| ambiguous(name, value)).collect(),
        Value::String(text) if DELETING.iter().any(|field| name.ends_with(field)) => {
            match Period::unambiguous(text) {
                Err(error @ InvalidPeriod::Ambiguous(_)) => vec![format!("`{name}`: {error}")],
                _ => Vec::new(),
            }
        }
        _ => Vec::new(),
    }
}

impl Document {
    /// A warning for each ambiguous time.
    pub fn ambiguous_times(&self) -> Vec<String> {
        warnings(&self.table().into())
    }

    /// Refuses the ambiguous times of entries that are not `stored`.
    ///
    /// # Errors
    /// The first of them.
    pub fn check_new_times(&self, stored: &Self) -> Result<(), ConfigError> {
        let mut found = KEYS.iter().flat_map(|key| {
            let new = self
                .entries(key)
                .iter()
                .filter(|entry| stored.entries(key).iter().all(|old| old.value != entry.value));
            new.flat_map(|entry| ambiguous(key.name, &entry.value))
        });
        found.next().map_or(Ok(()), |why| Err(invalid(why)))
    }
}

/// A warning for each ambiguous time in settings that are in force.
pub(crate) fn warnings(settings: &Value) -> Vec<String> {
    ambiguous("", settings).into_iter().map(|why| format!("{why}. It counts as minutes")).collect()
}
