//! Image indexes (image-spec, image-index.md), and the one that lists referrers (distribution-spec, "Listing Referrers").

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::descriptor::Descriptor;
use crate::digest::Digest;
use crate::media_type::OCI_INDEX;
use crate::platform::Platform;

/// The annotation with which BuildKit names the platform that an attestation in an index is about.
const ATTESTED: &str = "vnd.docker.reference.digest";

/// The entries of an index. Unknown members are ignored, and the manifest of an image has no entries.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Index {
    /// The entries, in their order.
    #[serde(default)]
    pub manifests: Vec<IndexEntry>,
}

/// The entries of a list of referrers. Registries without such lists may return anything, which counts as empty.
#[must_use]
pub fn listed_referrers(index: &[u8]) -> Vec<Descriptor> {
    #[derive(Deserialize)]
    struct List {
        manifests: Vec<Descriptor>,
    }
    serde_json::from_slice::<List>(index).map(|list| list.manifests).unwrap_or_default()
}

/// A manifest in an index.
#[derive(Clone, Debug, Deserialize)]
pub struct IndexEntry {
    pub digest: Digest,
    /// Its platform, if that is stated and valid.
    #[serde(default, deserialize_with = "if_valid")]
    pub platform: Option<Platform>,
    /// Its annotations, if they are valid.
    #[serde(default, deserialize_with = "if_valid")]
    pub annotations: Option<BTreeMap<String, String>>,
}

impl Index {
    /// The first manifest for an operating system and architecture.
    #[must_use]
    pub fn find(&self, os: &str, architecture: &str) -> Option<&Digest> {
        let fits = |own: &Platform| own.os == os && own.architecture == architecture;
        self.manifests
            .iter()
            .find(|entry| entry.platform.as_ref().is_some_and(fits))
            .map(|entry| &entry.digest)
    }

    /// The attestations of a platform's manifest.
    pub fn attestations_of<'a>(&'a self, image: &'a Digest) -> impl Iterator<Item = &'a Digest> {
        let attests = move |entry: &&IndexEntry| entry.attested().as_ref() == Some(image);
        self.manifests.iter().filter(attests).map(|entry| &entry.digest)
    }
}

impl IndexEntry {
    /// The platform's manifest, if this entry is its attestation. Docker 29 pulls both.
    #[must_use]
    pub fn attested(&self) -> Option<Digest> {
        Digest::parse(self.annotations.as_ref()?.get(ATTESTED)?).ok()
    }
}

/// One invalid member must not hide the other entries.
pub(crate) fn if_valid<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    member: D,
) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_str(Box::<RawValue>::deserialize(member)?.get()).ok())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Referrers<'a> {
    schema_version: u32,
    media_type: &'static str,
    manifests: &'a [Descriptor],
}

/// The JSON of an OCI image index that lists `descriptors`; an empty list is `[]`, never `null`.
#[must_use]
pub fn referrers_index(descriptors: &[Descriptor]) -> Vec<u8> {
    let index = Referrers { schema_version: 2, media_type: OCI_INDEX, manifests: descriptors };
    serde_json::to_vec(&index).expect("strings and integers always serialise")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_index_has_an_empty_list() {
        let expected = format!(r#"{{"schemaVersion":2,"mediaType":"{OCI_INDEX}","manifests":[]}}"#);
        assert_eq!(referrers_index(&[]), expected.as_bytes());
    }

    #[test]
    fn an_invalid_platform_hides_no_other_entry() {
        let (odd, arm) = (Digest::sha256(b"1"), Digest::sha256(b"2"));
        let platform =
            r#"{"architecture":"arm","os":"linux","os.version":"1","os.features":["f"],"variant":"v7"}"#;
        let entries = format!(
            r#"{{"digest":"{odd}","platform":{{"os":1}}}},{{"digest":"{arm}","platform":{platform}}}"#
        );
        let index: Index = serde_json::from_str(&format!(r#"{{"manifests":[{entries}]}}"#)).unwrap();
        assert_eq!((index.find("linux", "arm"), index.find("linux", "amd64")), (Some(&arm), None));
        assert_eq!(serde_json::to_string(&index.manifests[1].platform).unwrap(), platform, "the same bytes");
    }

    #[test]
    fn descriptors_keep_their_order() {
        let first = Descriptor::new("a/b", Digest::sha256(b"1"), 1);
        let second = Descriptor::new("a/b", Digest::sha256(b"2"), 2);
        let index: serde_json::Value =
            serde_json::from_slice(&referrers_index(&[first.clone(), second.clone()])).unwrap();
        assert_eq!(index["manifests"][0]["digest"], first.digest.as_str());
        assert_eq!(index["manifests"][1]["digest"], second.digest.as_str());
        assert_eq!(index["manifests"].as_array().unwrap().len(), 2);
    }
}
