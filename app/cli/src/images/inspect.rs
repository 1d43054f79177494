//! `dockless inspect`: a manifest, what it refers to and what refers to it; or where a digest is.

use std::str::FromStr;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::target::Target;
use dockless_oci::{Digest, Reference};
use dockless_registry::Verdict;
use dockless_rest::images::{Details, DigestDetails, ReferenceRow};
use dockless_rest::nodes::Provider;
use dockless_rest::operations as op;

use super::about;
use crate::NodeArgs;
use crate::admin_client::{Received, missing};
use crate::terminal::output::{self, Table};

const DESCRIPTOR_COLUMNS: [&str; 3] = ["  DIGEST", ">SIZE", "KIND"];

/// `dockless inspect REPOSITORY[:TAG|@DIGEST]` or `dockless inspect DIGEST`.
#[derive(Args)]
pub(crate) struct Inspect {
    /// The manifest: REPOSITORY:TAG or REPOSITORY@DIGEST; REPOSITORY alone stands for its tag `latest`. A bare
    /// DIGEST shows the size of that blob or manifest, and the repositories and nodes that have it
    target: Subject,
    #[command(flatten)]
    node: NodeArgs,
}

/// What is inspected.
#[derive(Clone, Debug)]
enum Subject {
    Manifest(Target),
    Digest(Digest),
}

impl FromStr for Subject {
    type Err = <Target as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(digest) => Ok(Self::Digest(digest)),
            Err(_) => text.parse().map(Self::Manifest),
        }
    }
}

impl Inspect {
    /// Prints what is known.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let target = match &self.target {
            Subject::Manifest(target) => target,
            Subject::Digest(digest) => {
                let answer: Received<DigestDetails> = client.ask(op::ShowDigest::at(digest)).await?;
                return if self.node.json { output::json(&answer) } else { output::text(&places(&answer)) };
            }
        };
        let reference = target.reference.as_ref().map_or("latest", Reference::as_str);
        let answer: Received<Details> = match client.ask(op::Inspect::at(&target.repository, reference)).await
        {
            Ok(answer) => answer,
            Err(failure) => return Err(missing::explain(&mut client, target, failure).await),
        };
        if self.node.json {
            return output::json(&answer);
        }
        output::text(&shown(&answer))
    }
}

/// Where a digest is, as text.
fn places(answer: &DigestDetails) -> String {
    let mut fields = vec![
        ("digest", Some(answer.digest.to_string())),
        ("kind", Some(answer.kind.as_str().to_owned())),
        ("size", Some(output::size(answer.size))),
    ];
    fields.extend(answer.repositories.iter().map(|name| ("repository", Some(name.to_string()))));
    let nodes = answer.nodes.iter().flatten().map(|node| match node {
        Provider::Node { name, own: true, .. } => format!("{name} (this node)"),
        Provider::Node { name, .. } => name.clone(),
        Provider::Member(member) => member.name.clone(),
    });
    fields.extend(nodes.map(|name| ("node", Some(name))));
    about::lines(fields)
}

/// The text output.
fn shown(answer: &Details) -> String {
    let mut text = about::lines(fields(answer));
    if !answer.references.is_empty() {
        text.push_str(&format!("\nrefers to\n{}", references(&answer.references).render()));
    }
    if let more @ 1.. = answer.references_total.saturating_sub(answer.references.len()) {
        text.push_str(&format!("  and {more} more\n"));
    }
    if !answer.referrers.is_empty() {
        let mut table = Table::new(&DESCRIPTOR_COLUMNS);
        for row in &answer.referrers {
            let kind = row.scan.as_ref().or(row.artifact_type.as_ref()).unwrap_or(&row.media_type);
            table.row(vec![format!("  {}", row.digest), output::size(row.size), kind.clone()]);
        }
        text.push_str(&format!("\nreferred to by\n{}", table.render()));
    }
    text
}

fn fields(answer: &Details) -> Vec<about::Field> {
    let mut fields = vec![
        ("repository", Some(answer.repository.to_string())),
        ("digest", Some(answer.digest.to_string())),
        ("found in", answer.source.clone()),
        ("type", Some(answer.media_type.clone())),
        ("artifact", answer.artifact_type.clone()),
        ("size", Some(output::size(answer.size as u64))),
        ("image size", answer.image_size.map(output::size)),
        ("subject", answer.subject.as_ref().map(ToString::to_string)),
        ("tags", list(&answer.tags)),
    ];
    let trust = &answer.trust;
    let verdict = match trust.verdict {
        Verdict::Unchecked => "unchecked",
        Verdict::Allowed => "allowed",
        Verdict::Warned => "warned",
        Verdict::Refused => "refused",
        Verdict::Unknown => "unknown",
    };
    let reason = trust.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    fields.push(("policy", trust.policy.as_ref().map(|_| format!("{verdict}{reason}"))));
    fields.push(("encrypted", list(&trust.encryption.schemes)));
    fields.extend(about::of_image(answer));
    fields.extend(about::of_use(answer.pulls, &answer.audience));
    for (name, value) in answer.annotations.as_object().into_iter().flatten() {
        fields.push(("annotation", Some(format!("{name}={}", value.as_str().unwrap_or_default()))));
    }
    fields
}

/// A list as text; `None` if it is empty.
fn list(items: impl IntoIterator<Item: ToString>) -> Option<String> {
    let words: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    (!words.is_empty()).then(|| words.join(", "))
}

/// The blobs of an image, or the platforms of an index with the size of all their content.
fn references(rows: &[ReferenceRow]) -> Table {
    let is_index = rows.iter().any(|row| row.platform.is_some());
    let mut table =
        Table::new(&if is_index { ["  PLATFORM", ">SIZE", "DIGEST"] } else { DESCRIPTOR_COLUMNS });
    for row in rows {
        let note = if row.held { "" } else { " (not held)" };
        table.row(if is_index {
            vec![
                format!("  {}", row.platform.as_deref().unwrap_or("-")),
                row.image_size.map_or_else(|| "-".to_owned(), output::size),
                format!("{}{note}", row.digest),
            ]
        } else {
            vec![format!("  {}", row.digest), output::size(row.size), format!("{}{note}", row.kind.as_str())]
        });
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn digest(digit: u8) -> String {
        format!("sha256:{}", digit.to_string().repeat(64))
    }

    /// The text with single spaces, and with one digit for each digest.
    fn compact(text: &str) -> String {
        let text = (1..4)
            .fold(text.to_owned(), |text, digit| text.replace(&digest(digit), &format!("sha256:{digit}")));
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
    }

    fn response() -> serde_json::Value {
        json!({
            "repository": "a/b", "digest": digest(1), "media_type": "m", "artifact_type": null, "size": 2048,
            "source": null, "subject": null, "tags": ["v1", "latest"], "annotations": { "k": "v\u{1b}[2J" },
            "references": [{ "digest": digest(2), "size": 10, "kind": "blob", "held": false, "foreign": false }],
            "references_total": 3, "manifest": {},
            "referrers": [{ "digest": digest(3), "size": 11, "media_type": "m", "artifact_type": "sig" }],
            "trust": { "verdict": "unchecked", "signatures": [],
                       "encryption": { "layers": 1, "encrypted_layers": 0, "schemes": [] } },
            "about": { "kind": "image" }, "scans": { "scans": [] }, "pulls": { "count": 0 },
            "audience": { "visibility": "private", "by_configuration": false },
        })
    }

    #[test]
    fn a_manifest_is_shown_with_its_references() {
        let expected = "repository a/b\ndigest sha256:1\ntype m\nsize 2.00 KiB\ntags v1, latest\n\
                        kind image\nsigned no\npulls 0\nvisibility private\nannotation k=v\\u{1b}[2J\n\
                        \nrefers to\nDIGEST SIZE KIND\nsha256:2 10 B blob (not held)\nand 2 more\n\
                        \nreferred to by\nDIGEST SIZE KIND\nsha256:3 11 B sig\n";
        assert_eq!(compact(&shown(&from_value(response()).unwrap())), expected);
    }

    #[test]
    fn json_has_exactly_the_fields_that_the_node_sent() {
        let mut sent = response();
        sent["of_a_later_release"] = json!(1);
        let received: Received<Details> = from_value(sent.clone()).unwrap();
        assert_eq!(serde_json::to_value(received).unwrap(), sent);
    }

    #[test]
    fn a_digest_alone_is_no_repository() {
        let digest = format!("sha256:{}", "a".repeat(64));
        assert!(matches!(digest.parse(), Ok(Subject::Digest(_))));
        assert!(matches!("sha256:latest".parse(), Ok(Subject::Manifest(_))));
        assert!(matches!(format!("app@{digest}").parse(), Ok(Subject::Manifest(_))));
    }

    #[test]
    fn a_digest_is_shown_with_its_repositories_and_nodes() {
        let member = dockless_rest::nodes::SwarmMember { name: "two".to_owned(), ..Default::default() };
        let answer = json!({
            "digest": digest(1), "kind": "blob", "size": 2048, "repositories": ["a/b", "c"],
            "nodes": [{ "id": "1", "name": "one", "own": true }, member],
        });
        let expected = "digest sha256:1\nkind blob\nsize 2.00 KiB\nrepository a/b\nrepository c\nnode one (this node)\nnode two\n";
        assert_eq!(compact(&places(&from_value(answer).unwrap())), expected);
    }

    #[test]
    fn an_index_is_shown_with_its_platforms() {
        let rows = json!([
            { "digest": digest(1), "size": 7, "kind": "manifest", "held": true, "foreign": false,
              "platform": "linux/amd64", "image_size": 2048 },
            { "digest": digest(2), "size": 7, "kind": "manifest", "held": false, "foreign": false,
              "platform": "linux/arm/v7", "image_size": null },
        ]);
        let expected =
            "PLATFORM SIZE DIGEST\nlinux/amd64 2.00 KiB sha256:1\nlinux/arm/v7 - sha256:2 (not held)\n";
        assert_eq!(compact(&references(&from_value::<Vec<_>>(rows).unwrap()).render()), expected);
    }
}
