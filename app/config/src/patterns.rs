//! Patterns in the settings. Every key takes one pattern or a list of them.

use std::fmt;

use dockless_registry::access::{Pattern, PatternError};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The patterns of a rule: at least one. It applies to whatever matches any of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Patterns(Vec<Pattern>);

impl Patterns {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Pattern> {
        self.0.iter()
    }

    /// Reads patterns of tags.
    pub(super) fn of_tags<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(tags(deserializer)?)
    }

    fn new<E: Error>(patterns: Vec<Pattern>) -> Result<Self, E> {
        if patterns.is_empty() {
            return Err(E::custom("the list is empty, so the rule would apply to nothing; name a pattern"));
        }
        Ok(Self(patterns))
    }
}

impl From<Pattern> for Patterns {
    fn from(pattern: Pattern) -> Self {
        Self(vec![pattern])
    }
}

impl fmt::Display for Patterns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(Pattern::as_str).collect::<Vec<_>>().join(", "))
    }
}

impl<'de> Deserialize<'de> for Patterns {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(repositories(deserializer)?)
    }
}

impl Serialize for Patterns {
    /// One pattern is a string, as in 0.4.0: members compare hashes of their settings.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_slice() {
            [one] => one.serialize(serializer),
            all => all.serialize(serializer),
        }
    }
}

/// Reads any number of patterns of repositories.
pub(super) fn repositories<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Pattern>, D::Error> {
    parsed(deserializer, Pattern::parse)
}

/// Reads any number of patterns of tags.
pub(super) fn tags<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Pattern>, D::Error> {
    parsed(deserializer, Pattern::parse_tags)
}

fn parsed<'de, D: Deserializer<'de>>(
    deserializer: D,
    parse: fn(&str) -> Result<Pattern, PatternError>,
) -> Result<Vec<Pattern>, D::Error> {
    texts(deserializer)?.iter().map(|text| parse(text).map_err(D::Error::custom)).collect()
}

/// Reads any number of patterns, without parsing them.
pub(super) fn texts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    deserializer.deserialize_any(OneOrList)
}

struct OneOrList;

impl<'de> Visitor<'de> for OneOrList {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a pattern, or a list of patterns")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(vec![text.to_owned()])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| list.next_element().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use dockless_runtime::disk::RealDisk;

    use crate::Settings;
    use crate::keys::{Kind, keys};

    #[test]
    fn every_key_with_patterns_is_a_list() {
        let is_about_patterns =
            |text: &str| text.to_lowercase().split('.').next().unwrap().contains("pattern");
        for key in keys().iter().filter(|key| is_about_patterns(&key.text)) {
            assert_eq!(key.kind, Kind::List, "`{}` needs the type `Patterns`", key.name);
        }
    }

    #[test]
    fn one_pattern_and_a_list_of_it_are_the_same() {
        let text = "access.rules = [{ users = ['a'], repositories = P, actions = ['pull'] }]
            tags.immutable = [{ repositories = P, tags = P }]
            gc.retention = [{ repositories = P, keep_tags = P }]
            storage.quotas = [{ repositories = P, bytes = '1GiB' }]
            trust.policy = [{ repositories = P }]
            scan = [{ name = 'a', repositories = P, command = ['a'] }]
            decryption = [{ repositories = P, keys = [] }]
            webhook = [{ url = 'http://a', repositories = P, tags = P }]
            replication = [{ name = 'a', repositories = P, tags = P }]
            sync = [{ images = P }]
            engine.share = P
            index.soci = P
            ndn.serve = P
            swarm = { share = P, engines = P }";
        let read = |value: &str| toml::from_str::<Settings>(&text.replace('P', value));
        assert_eq!(read("'a*'").unwrap(), read("['a*']").unwrap());
        assert!(read("[]").unwrap_err().to_string().contains("the list is empty"));
        assert!(read("['a', 'b c']").unwrap_err().to_string().contains("\"b c\""));
    }

    #[test]
    fn a_rule_applies_to_each_of_its_patterns() {
        let text = "tags.immutable = [{ repositories = ['a/**', 'b'], tags = ['v*', 'Stable'] }]
            gc.retention = [{ repositories = ['a/**', 'b'], keep_newest = 1 }]
            scan = [{ name = 's', repositories = ['a/**', 'b'], command = ['a'] }]
            trust.policy = [{ repositories = ['a/**', 'a/x', 'b'], require_encryption = true }";
        let settings: Settings = toml::from_str(&format!("{text}]")).unwrap();
        let (registry, b) = (settings.registry(Path::new("/d")), "b".parse().unwrap());
        assert!(registry.storage.is_immutable(&b, &"Stable".parse().unwrap()));
        assert!(!registry.storage.is_immutable(&b, &"latest".parse().unwrap()));
        assert_eq!(registry.storage.retention[1].repositories.as_str(), "b");
        assert_eq!(
            Vec::from_iter(
                registry
                    .scans
                    .iter()
                    .filter(|scan| scan.repositories.matches(b.as_str()))
                    .map(|scan| &scan.name)
            ),
            ["s"]
        );
        assert_eq!(settings.trust.rules(&RealDisk).unwrap()[2].repositories.as_str(), "b");
        let shadowed = format!("{text}, {{ repositories = ['c', 'a/y'], mode = 'off' }}]");
        let error = toml::from_str::<Settings>(&shadowed).unwrap().trust.rules(&RealDisk).unwrap_err();
        assert!(error.to_string().contains("never applies to `a/y`"), "{error}");
    }
}
