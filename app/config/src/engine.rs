//! The `[engine]` section.

use std::collections::BTreeSet;
use std::fmt;

use dockless_engines::EngineAddress;
use dockless_registry::access::Pattern;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ConfigError;
use super::units::Size;

/// The key of the engines, and its variable. That name is short because containers often set it.
pub(super) const ADDRESSES_VARIABLE: (&str, &str) = ("engine.addresses", "DOCKLESS_ENGINE");

/// Container engines of this machine whose images the node serves, without a push and without a copy.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Engine {
    /// The sockets of docker, podman or containerd, such as `unix:///var/run/docker.sock`.
    #[schemars(with = "Vec<String>")]
    pub addresses: Vec<Address>,
    /// Patterns of the repositories that are served, also to other machines, by the names under which `dockless ls` lists
    /// them: `*` matches any text within one component, `**` matches any components. `[]` shares nothing. If not set:
    /// all repositories, but only to clients on this machine's loopback addresses.
    #[schemars(with = "Option<Vec<String>>")]
    #[serde(deserialize_with = "given_patterns")]
    pub share: Option<Vec<Pattern>>,
    /// Load pushed images into the engines too, whenever a push sets a tag. A push to this node succeeds when
    /// the engines have the image. An engine that is down gets it later. If off, engines are only read.
    pub load: bool,
    /// The maximum size of the layer cache, for each engine. Layers are only cached if they cannot be read from the
    /// engine's disk and must be exported. The least recently used ones are deleted first. Images that need more than
    /// this cannot be pulled.
    pub(crate) spool_bytes_max: Size,
}

/// The socket of an engine, written `unix:///var/run/docker.sock`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address(pub EngineAddress);

impl Default for Engine {
    fn default() -> Self {
        // About twenty large images. Layers that can be read in place are not cached.
        Self { addresses: Vec::new(), share: None, load: false, spool_bytes_max: Size(20 << 30) }
    }
}

fn given_patterns<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Pattern>>, D::Error> {
    super::patterns::repositories(deserializer).map(Some)
}

impl Engine {
    /// Validates the `[engine]` section.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let mut seen = BTreeSet::new();
        if let Some(twice) = self.addresses.iter().find(|address| !seen.insert(address.0.path())) {
            return Err(ConfigError::Contradiction(format!("`engine.addresses` names `{twice}` twice")));
        }
        if self.load && self.addresses.is_empty() {
            return Err(ConfigError::Contradiction(
                "`engine.load` is set but `engine.addresses` is not, so there is no engine to load into"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for Address {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
