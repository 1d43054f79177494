//! The names of volumes.

use std::fmt;

use dockless_oci::{Algorithm, Digest, RepositoryName};
use dockless_registry::access::Namespace;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum length of a name that a Container Storage Interface (CSI) client may send.
const NAME_BYTES_MAX: usize = 128;

/// The name of a volume, as docker allows it: `[a-zA-Z0-9][a-zA-Z0-9_.-]*`, at most 128 bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct VolumeName(String);

/// The error for a text that is not a valid [`VolumeName`]. It contains the beginning of that text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a volume name: use up to {NAME_BYTES_MAX} letters, digits, '_', '.' and '-', and begin with a letter or digit"
)]
pub struct InvalidVolumeName(String);

impl VolumeName {
    pub fn parse(text: &str) -> Result<Self, InvalidVolumeName> {
        let allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
        let begins_well = text.starts_with(|letter: char| letter.is_ascii_alphanumeric());
        if begins_well && text.len() <= NAME_BYTES_MAX && text.chars().all(allowed) {
            return Ok(Self(text.to_owned()));
        }
        Err(InvalidVolumeName(text.chars().take(NAME_BYTES_MAX).collect()))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The repository whose access rules and quotas apply to the volume, and which has its snapshots: `volumes/NAME`.
    ///
    /// If that is not a valid repository name, the repository is `volumes/LETTERS/HASH`. `LETTERS` has the letters and
    /// digits of the volume's name in lower case, and `HASH` is the beginning of the name's SHA-256.
    #[must_use]
    pub fn repository(&self) -> RepositoryName {
        let prefix = Namespace::Volumes.prefix();
        RepositoryName::parse(&format!("{prefix}{self}")).unwrap_or_else(|_| {
            let letters: String = self.0.chars().filter(char::is_ascii_alphanumeric).collect();
            let hash = Digest::of(Algorithm::Sha256, self.0.as_bytes());
            let name = format!("{prefix}{}/{}", letters.to_ascii_lowercase(), &hash.hex()[..16]);
            RepositoryName::parse(&name).expect("letters and digits make a valid name")
        })
    }
}

impl fmt::Display for VolumeName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::str::FromStr for VolumeName {
    type Err = InvalidVolumeName;

    fn from_str(text: &str) -> Result<Self, InvalidVolumeName> {
        Self::parse(text)
    }
}

impl TryFrom<String> for VolumeName {
    type Error = InvalidVolumeName;

    fn try_from(text: String) -> Result<Self, InvalidVolumeName> {
        Self::parse(&text)
    }
}

impl From<VolumeName> for String {
    fn from(name: VolumeName) -> Self {
        name.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_grammar_of_docker() {
        for bad in ["", ".a", "-a", "a/b", "a b", "ä", &"a".repeat(129)] {
            assert!(VolumeName::parse(bad).is_err(), "{bad}");
        }
        assert!(VolumeName::parse(&"A".repeat(128)).is_ok());
    }

    #[test]
    fn different_names_have_different_repositories() {
        let repository = |name| VolumeName::parse(name).unwrap().repository();
        assert_eq!(repository("my_data").as_str(), "volumes/my_data");
        assert!(repository("My_Data").as_str().starts_with("volumes/mydata/"));
        assert_ne!(repository("My_Data"), repository("MY_DATA"));
    }
}
