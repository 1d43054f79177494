//! A request for a new volume, and the notation of sizes, snapshots and options in it.

use std::collections::BTreeMap;

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{Caller, RequestContext};
use dockless_volume::{AccessClass, Error, SnapshotName, Volume, VolumeName};

/// What a new volume contains.
#[derive(Clone, Debug, Default)]
pub enum Source {
    /// Nothing.
    #[default]
    Empty,
    /// The files of an image, which is read with the permissions of this caller.
    Image(Box<Caller>, RequestContext, Reference),
    /// What a snapshot has.
    Snapshot(SnapshotName),
    /// What another volume has now.
    Volume(VolumeName),
}

/// A request for a new volume.
#[derive(Clone, Debug, Default)]
pub struct CreateRequest {
    /// The size in bytes. `None` is that of the source, or the node's default.
    pub size: Option<u64>,
    /// Which hosts may use it at the same time.
    pub access: AccessClass,
    /// What it contains.
    pub source: Source,
    /// Stored with the volume.
    pub labels: BTreeMap<String, String>,
}

impl CreateRequest {
    /// Reads the options of `docker volume create -o`, which are also the parameters of a storage class.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an unknown option or value.
    pub fn from_options<'a>(
        options: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<Self, Error> {
        let mut request = Self::default();
        for (name, value) in options {
            match (name.as_str(), value.as_str()) {
                ("size", _) => request.size = Some(parse_size(value)?),
                ("access", "single") => request.access = AccessClass::Single,
                ("access", "shared") => request.access = AccessClass::Shared,
                ("access", _) => {
                    return invalid(format!("{value:?} is not an access class: use `single` or `shared`"));
                }
                ("from" | "snapshot", _) if !matches!(request.source, Source::Empty) => {
                    return invalid(
                        "a volume starts from an image or from a snapshot: leave one out".to_owned(),
                    );
                }
                ("from", _) => {
                    let (repository, reference) = parse_image(value)?;
                    request.source = Source::Image(
                        Box::new(Caller::administrator()),
                        RequestContext::by_owner(&repository),
                        reference,
                    );
                }
                ("snapshot", _) => request.source = Source::Snapshot(parse_snapshot(value)?),
                _ => return invalid(format!("unknown option {name:?}: use size, access, from or snapshot")),
            }
        }
        Ok(request)
    }

    /// Whether an existing volume is large enough, and has the access class.
    #[must_use]
    pub fn is_met_by(&self, volume: &Volume) -> bool {
        self.size.is_none_or(|size| size <= volume.size) && self.access == volume.access
    }
}

/// Parses the size of a volume.
///
/// # Errors
/// [`Error::Invalid`], also for a number without a unit that is too small to be meant as bytes.
pub fn parse_size(text: &str) -> Result<u64, Error> {
    match dockless_runtime::size::parse(text) {
        Ok(bytes) if bytes >= 1024 => Ok(bytes),
        _ => invalid(format!("{text:?} is not the size of a volume: write for example `512MiB` or `10GiB`")),
    }
}

/// Reads `REPOSITORY[:TAG]` or `REPOSITORY@DIGEST`.
///
/// # Errors
/// [`Error::Invalid`].
pub fn parse_image(text: &str) -> Result<(RepositoryName, Reference), Error> {
    let parse = || {
        let (name, reference) = split(text)?;
        Some((RepositoryName::parse(name).ok()?, reference.or_else(|| Reference::parse("latest").ok())?))
    };
    parse().map_or_else(
        || {
            invalid(format!(
                "{text:?} is not an image of this registry: write `team/app:1.0`, without a host"
            ))
        },
        Ok,
    )
}

/// Reads `VOLUME:TAG`, or a name with a slash as that of an artifact in the registry.
///
/// # Errors
/// [`Error::Invalid`].
pub fn parse_snapshot(text: &str) -> Result<SnapshotName, Error> {
    let parse = || {
        let (name, reference) = split(text)?;
        let repository = match VolumeName::parse(name) {
            Ok(volume) => volume.repository(),
            Err(_) => RepositoryName::parse(name).ok()?,
        };
        Some(SnapshotName { repository, reference: reference? })
    };
    parse().map_or_else(|| invalid(format!("{text:?} is not a snapshot: write `VOLUME:TAG`")), Ok)
}

fn split(text: &str) -> Option<(&str, Option<Reference>)> {
    Some(match (text.split_once('@'), text.split_once(':')) {
        (Some((name, digest)), _) => (name, Some(Reference::Digest(Digest::parse(digest).ok()?))),
        (None, Some((name, tag))) => (name, Some(Reference::Tag(Tag::parse(tag).ok()?))),
        (None, None) => (text, None),
    })
}

fn invalid<T>(message: String) -> Result<T, Error> {
    Err(Error::Invalid(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_in_the_notations_of_all_clients() {
        for text in ["1g", "1G", "1Gi", " 1 GiB ", "1024m", "1073741824", "1073741824B"] {
            assert_eq!(parse_size(text), Ok(1 << 30), "{text}");
        }
        assert_eq!((parse_size("1.5g"), parse_size("2GB")), (Ok(3 << 29), Ok(2_000_000_000)));
        for text in ["", "g", "10", "0", "0g", "-1g", "1x", "1,5g", "1e9", "1gg"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_snapshot_is_named_by_its_volume_or_its_repository() {
        let parse = |text| parse_snapshot(text).map(|name| name.to_string()).ok();
        assert_eq!(parse("data:monday").as_deref(), Some("volumes/data:monday"));
        assert_eq!(parse("backups/data:monday").as_deref(), Some("backups/data:monday"));
        assert_eq!((parse("data"), parse("data:"), parse("host:5000/data:1")), (None, None, None));
    }

    #[test]
    fn unknown_and_contradictory_options_are_refused() {
        let refusal = |options: &[(&str, &str)]| {
            let options: BTreeMap<_, _> =
                options.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            CreateRequest::from_options(&options).unwrap_err().to_string()
        };
        assert!(refusal(&[("sise", "1g")]).contains("unknown option \"sise\""));
        assert!(refusal(&[("access", "many")]).contains("`single` or `shared`"));
        assert!(refusal(&[("from", "a"), ("snapshot", "a:b")]).contains("leave one out"));
    }
}
