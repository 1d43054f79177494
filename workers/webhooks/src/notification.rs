//! The notifications of the changes in a ledger.

use dockless_meta::{CommandChanges, ImageChange, LedgerError, Origin, View};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::Author;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// What happened to a manifest or tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    Push,
    Delete,
}

/// A change that a webhook may want to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    /// See [`event_id`].
    pub(crate) id: String,
    pub(crate) action: Action,
    pub(crate) repository: RepositoryName,
    pub(crate) tag: Option<Tag>,
    /// Missing when only a tag was deleted.
    pub(crate) digest: Option<Digest>,
    /// Media type and size, if the manifest still exists.
    manifest: Option<(String, u64)>,
    request: Request,
    actor: Actor,
}

impl Change {
    /// The same with what is known of its author.
    pub(crate) fn by(self, Author { user, request }: Author) -> Self {
        let request = request.map(|request| Request {
            id: Some(request.id.clone()),
            addr: request.address.map(|address| address.to_string()),
            host: request.host.clone(),
            method: Some(request.method.clone()),
            useragent: request.user_agent.clone(),
        });
        Self { request: request.unwrap_or_default(), actor: Actor { name: user }, ..self }
    }

    pub(crate) fn new(
        command: &CommandChanges,
        change: &ImageChange,
        origin: Origin,
        view: &View,
    ) -> Result<Self, LedgerError> {
        let ImageChange { deleted, repository, tag, digest } = change.clone();
        let manifest = match &digest {
            Some(digest) => view.manifest_head(&repository, digest)?,
            None => None,
        };
        let action = if deleted { Action::Delete } else { Action::Push };
        let manifest = manifest.map(|head| (head.media_type, head.size));
        let (id, (request, actor)) = (event_id(command, change, origin), Default::default());
        Ok(Self { id, action, repository, tag, digest, manifest, request, actor })
    }
}

/// The id of an event, in the form of a UUID. Every member derives the same one. The time keeps it unique after a
/// restore, when the numbers of commands are used again.
pub(crate) fn event_id(command: &CommandChanges, change: &ImageChange, origin: Origin) -> String {
    let when = match origin {
        Origin::Ledger => json!([command.index, command.time_ms]),
        // Without the node: members that apply a retention rule at the same moment make the same change.
        Origin::Own(stamp) | Origin::Merged(stamp) => json!(stamp.time_ms),
    };
    let ImageChange { deleted, repository, tag, digest } = change;
    let hash = Digest::sha256(json!([when, deleted, repository, tag, digest]).to_string().as_bytes());
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hash.hex()[part]).join("-")
}

/// The body of a request: `application/vnd.docker.distribution.events.v1+json`.
#[derive(Serialize)]
pub(crate) struct Envelope {
    pub(crate) events: [Notification; 1],
}

#[derive(Serialize)]
pub(crate) struct Notification {
    id: String,
    timestamp: String,
    action: Action,
    target: Target,
    request: Request,
    actor: Actor,
    source: Source,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Request {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    addr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    useragent: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Actor {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
}

#[derive(Serialize)]
struct Source {
    addr: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Target {
    #[serde(skip_serializing_if = "Option::is_none")]
    media_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    /// The older name of `size`.
    #[serde(skip_serializing_if = "Option::is_none")]
    length: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
    repository: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
}

impl Envelope {
    /// The notification of a change. `address` is that of the registry, as clients know it.
    pub(crate) fn new(change: &Change, now_ms: u64, address: Option<&str>) -> Self {
        let Change { id, action, repository, tag, digest, manifest, request, actor } = change;
        let now = i64::try_from(now_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let reference = digest.as_ref().map(Digest::as_str);
        let url = address.zip(reference).map(|(address, reference)| {
            format!("{}/v2/{repository}/manifests/{reference}", address.trim_end_matches('/'))
        });
        let size = manifest.as_ref().map(|(_, size)| *size);
        let target = Target {
            media_type: manifest.as_ref().map(|(media_type, _)| media_type.clone()),
            size,
            length: size,
            digest: reference.map(str::to_owned),
            repository: repository.to_string(),
            url,
            tag: tag.as_ref().map(ToString::to_string),
        };
        let host = address.map(|address| address.split_once("://").map_or(address, |(_, host)| host));
        // Receivers pull from that host, and a pusher may have come by `localhost`.
        let host = host.map(|host| host.trim_end_matches('/').to_owned()).or(request.host.clone());
        let source = Source { addr: host.clone().unwrap_or_default() };
        let (request, actor) = (Request { host, ..request.clone() }, actor.clone());
        let timestamp = now.unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string();
        Self {
            events: [Notification {
                id: id.clone(),
                timestamp,
                action: *action,
                target,
                request,
                actor,
                source,
            }],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_is_written_as_distribution_does() {
        let change = Change {
            id: "5-0".to_owned(),
            action: Action::Push,
            repository: RepositoryName::parse("you/app").unwrap(),
            tag: Some(Tag::parse("v1").unwrap()),
            digest: Some(Digest::sha256(b"x")),
            manifest: Some(("application/vnd.oci.image.manifest.v1+json".to_owned(), 7)),
            request: Request { host: Some("localhost".to_owned()), ..Request::default() },
            actor: Actor { name: Some("you".to_owned()) },
        };
        let envelope = Envelope::new(&change, 0, Some("https://registry.lan/"));
        let digest = Digest::sha256(b"x");
        let expected = serde_json::json!({ "events": [{
            "id": "5-0", "timestamp": "1970-01-01T00:00:00Z", "action": "push",
            "target": {
                "mediaType": "application/vnd.oci.image.manifest.v1+json", "size": 7, "length": 7,
                "digest": digest.as_str(), "repository": "you/app", "tag": "v1",
                "url": format!("https://registry.lan/v2/you/app/manifests/{digest}"),
            },
            "request": { "host": "registry.lan" }, "actor": { "name": "you" }, "source": { "addr": "registry.lan" },
        }] });
        assert_eq!(serde_json::to_value(&envelope).unwrap(), expected);
    }
}
