//! Tells a key that the user has removed from one that is only missing.

use toml::Table;

use crate::environment::is_set;

/// The keys whose absence makes a registry allow more.
const PROTECTING_KEYS: [&str; 4] = ["access.accounts", "access.rules", "tags.immutable", "trust.policy"];

/// What the configuration says explicitly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stated {
    /// Whether a configuration file was read.
    pub has_file: bool,
    keys: Vec<&'static str>,
}

impl Stated {
    pub(crate) fn of(keys: &Table, has_file: bool) -> Self {
        Self { has_file, keys: PROTECTING_KEYS.into_iter().filter(|key| is_set(keys, key)).collect() }
    }

    /// Whether a key that protects content was given, even with `false` or an empty list.
    pub fn has(&self, key: &str) -> bool {
        self.keys.contains(&key)
    }
}
