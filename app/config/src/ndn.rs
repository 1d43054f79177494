//! The `[ndn]` section.

pub mod keys;

use std::path::PathBuf;

use dockless_ndn::FaceAddress;
use dockless_ndn::protocol::Name;
use dockless_registry::access::Pattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;

/// Blobs over Named Data Networking, see `docs/guides/ndn.md`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Ndn {
    /// The NDN name prefix of the blobs, such as `/example`. The other keys need it.
    pub name: Option<String>,
    /// NDN forwarders, such as `udp://router.lan`. Blobs that the node lacks are fetched over the first one, and those in
    /// `ndn.serve` are served over all of them.
    pub faces: Vec<String>,
    /// Addresses at which NDN programs connect to the node, such as `udp://0.0.0.0:6363`.
    pub listen: Vec<String>,
    /// The repositories whose blobs are served over NDN, if everybody may pull them: `*` matches any text within one
    /// component, `**` matches any components.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "super::patterns::repositories")]
    pub serve: Vec<Pattern>,
    /// A file with the private key that signs the registrations at `ndn.faces`. NFD needs one on the curve P-256.
    pub registration_key: Option<PathBuf>,
    /// Files with the NDN certificate of that key, and with those of its issuers that the forwarder lacks.
    pub registration_certificates: Vec<PathBuf>,
}

impl Ndn {
    /// Validates the `[ndn]` section.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        let is_used = !(self.faces.is_empty() && self.listen.is_empty() && self.serve.is_empty());
        match &self.name {
            None if is_used => {
                return contradiction(
                    "`ndn.name` is missing; write for example `name = \"/example\"`".to_owned(),
                );
            }
            Some(name) => {
                if let Err(error) = name.parse::<Name>() {
                    return contradiction(format!("`ndn.name`: {error}"));
                }
            }
            None => {}
        }
        for address in self.faces.iter().chain(&self.listen) {
            if let Err(error) = address.parse::<FaceAddress>() {
                return contradiction(format!("`ndn`: {error}"));
            }
        }
        if !self.serve.is_empty() && self.faces.is_empty() && self.listen.is_empty() {
            return contradiction(
                "`ndn.serve` is set, but no client can reach it: set `ndn.listen` or `ndn.faces`".to_owned(),
            );
        }
        if self.registration_key.is_none() && !self.registration_certificates.is_empty() {
            return contradiction("`ndn.registration_certificates` needs `ndn.registration_key`".to_owned());
        }
        if self.registration_key.is_some() && (self.faces.is_empty() || self.serve.is_empty()) {
            return contradiction("`ndn.registration_key` needs `ndn.faces` and `ndn.serve`".to_owned());
        }
        if !self.listen.is_empty() && self.serve.is_empty() {
            return contradiction("`ndn.listen` is set, but `ndn.serve` names no repository".to_owned());
        }
        Ok(())
    }

    /// The name, if NDN is used.
    pub fn prefix(&self) -> Option<Name> {
        self.name.as_ref()?.parse().ok()
    }

    /// The forwarders.
    pub fn face_addresses(&self) -> Vec<FaceAddress> {
        self.faces.iter().filter_map(|address| address.parse().ok()).collect()
    }

    /// Where the node listens.
    pub fn listen_addresses(&self) -> Vec<FaceAddress> {
        self.listen.iter().filter_map(|address| address.parse().ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_cannot_work_are_refused_with_the_missing_key() {
        let check =
            |text: &str| toml::from_str::<Ndn>(text).unwrap().check().map_err(|error| error.to_string());
        assert_eq!(check(""), Ok(()));
        assert_eq!(check("name = '/a'\nfaces = ['udp://router.lan']"), Ok(()));
        assert_eq!(check("name = '/a'\nlisten = ['udp://0.0.0.0']\nserve = ['public/*']"), Ok(()));
        for (text, part) in [
            ("faces = ['udp://a']", "`ndn.name` is missing"),
            ("registration_key = 'a'", "needs `ndn.faces`"),
            ("registration_certificates = ['a']", "needs `ndn.registration_key`"),
            ("name = 'a'", "not an NDN name"),
            ("name = '/a'\nfaces = ['http://a']", "not the address of an NDN program"),
            ("name = '/a'\nserve = ['**']", "`ndn.listen` or `ndn.faces`"),
            ("name = '/a'\nlisten = ['udp://a']", "`ndn.serve` names no repository"),
        ] {
            let error = check(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
