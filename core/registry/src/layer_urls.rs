//! Restricts the `urls` in a pushed manifest. These addresses tell clients to download a layer from another server.

use dockless_local::Error;
use regex::bytes::{RegexSet, RegexSetBuilder};
use serde::Deserialize;

/// Regular expressions for the `urls` of layers. The default allows every address.
#[derive(Clone, Debug, Default)]
pub struct LayerUrls {
    /// If this set is not empty, each address must match one of its expressions.
    allowed: RegexSet,
    denied: RegexSet,
}

#[derive(Deserialize)]
struct Layers {
    layers: Option<Vec<Layer>>,
}

#[derive(Deserialize)]
struct Layer {
    urls: Option<Vec<String>>,
}

impl LayerUrls {
    /// Compiles the expressions.
    ///
    /// # Errors
    ///
    /// Returns the reason if an expression is invalid.
    pub fn new(allowed: &[String], denied: &[String]) -> Result<Self, String> {
        let compile = |patterns: &[String]| {
            RegexSetBuilder::new(patterns).unicode(false).build().map_err(|error| error.to_string())
        };
        Ok(Self { allowed: compile(allowed)?, denied: compile(denied)? })
    }

    /// Refuses a manifest with an address that is not allowed.
    pub(crate) fn check(&self, manifest: &[u8]) -> Result<(), Error> {
        if self.allowed.is_empty() && self.denied.is_empty() {
            return Ok(());
        }
        let Layers { layers } =
            serde_json::from_slice(manifest).map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        let urls = layers.unwrap_or_default().into_iter().flat_map(|layer| layer.urls.unwrap_or_default());
        for url in urls {
            if !self.allows(&url) {
                return Err(Error::ManifestInvalid(format!(
                    "`validation.manifests.urls` of this registry does not allow a layer at {url:.200}"
                )));
            }
        }
        Ok(())
    }

    fn allows(&self, url: &str) -> bool {
        // Refuse an address with a fragment (`#...`). Clients do not send the fragment, so an attacker could append one
        // to make any address match an allowed expression.
        let is_download = (url.starts_with("http://") || url.starts_with("https://")) && !url.contains('#');
        let is_allowed = self.allowed.is_empty() || self.allowed.is_match(url.as_bytes());
        is_download && is_allowed && !self.denied.is_match(url.as_bytes())
    }
}

impl PartialEq for LayerUrls {
    fn eq(&self, other: &Self) -> bool {
        self.allowed.patterns() == other.allowed.patterns()
            && self.denied.patterns() == other.denied.patterns()
    }
}

impl Eq for LayerUrls {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_must_be_allowed_and_not_denied() {
        let urls =
            LayerUrls::new(&[r"(?i)^https?://([^/]+\.)*example\.com/".into()], &["secret".into()]).unwrap();
        let with =
            |url: &str| format!(r#"{{"layers": [{{}}, {{"urls": ["https://example.com/", "{url}"]}}]}}"#);
        assert_eq!(urls.check(with("https://a.Example.com/layer").as_bytes()), Ok(()));
        assert_eq!(urls.check(br#"{"manifests": []}"#), Ok(()));
        for url in ["https://example.org/", "https://example.com/secret", "https://example.com/#a"] {
            assert!(urls.check(with(url).as_bytes()).unwrap_err().to_string().contains(url));
            assert_eq!(LayerUrls::default().check(with(url).as_bytes()), Ok(()));
        }
        assert!(LayerUrls::new(&["(".into()], &[]).is_err());
    }
}
