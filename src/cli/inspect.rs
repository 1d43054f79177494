//! `dockless inspect`: a manifest, what it refers to and what refers to it; or where a digest is.

use std::str::FromStr;

use clap::Args;
use dockless_oci::{Digest, Reference};
use serde_json::Value;

use super::target::Target;
use super::{NodeArgs, about, missing};
use crate::failure::Failure;
use crate::output::{self, Table};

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
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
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
                let answer: Value = client.get(&format!("digests/{digest}")).await?;
                return if self.node.json { output::json(&answer) } else { output::text(&places(&answer)) };
            }
        };
        let reference = target.reference.as_ref().map_or("latest", Reference::as_str);
        let path = format!("repositories/{}/inspect/{reference}", target.repository);
        let answer: Value = match client.get(&path).await {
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
fn places(answer: &Value) -> String {
    let word = |name: &str| answer[name].as_str().unwrap_or_default();
    let size = output::size(answer["size"].as_u64().unwrap_or_default());
    let mut text =
        format!("digest        {}\nkind          {}\nsize          {size}\n", word("digest"), word("kind"));
    let nodes = answer["nodes"].as_array().into_iter().flatten();
    let nodes = nodes.map(|node| match node["own"] == true {
        true => format!("{} (this node)", node["name"].as_str().unwrap_or_default()),
        false => node["name"].as_str().unwrap_or_default().to_owned(),
    });
    let repositories = answer["repositories"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let rows =
        repositories.map(|name| ("repository", name.to_owned())).chain(nodes.map(|name| ("node", name)));
    for (title, name) in rows {
        text.push_str(&format!("{title:<14}{}\n", output::visible(&name)));
    }
    text
}

/// The text output.
fn shown(answer: &Value) -> String {
    let mut text = String::new();
    let mut field = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            text.push_str(&format!("{name:<14}{}\n", output::visible(&value)));
        }
    };
    let word = |name: &str| answer[name].as_str().map(str::to_owned);
    field("repository", word("repository"));
    field("digest", word("digest"));
    field("found in", word("source"));
    field("type", word("media_type"));
    field("artifact", word("artifact_type"));
    field("size", answer["size"].as_u64().map(output::size));
    field("image size", answer["image_size"].as_u64().map(output::size));
    field("subject", word("subject"));
    field("tags", list(&answer["tags"]));
    let trust = &answer["trust"];
    let reason = trust["reason"].as_str().map(|reason| format!(": {reason}")).unwrap_or_default();
    field(
        "policy",
        trust["policy"].as_str().and(trust["verdict"].as_str()).map(|verdict| format!("{verdict}{reason}")),
    );
    field("encrypted", list(&trust["encryption"]["schemes"]));
    for (name, value) in about::of_image(answer).into_iter().chain(about::of_use(answer)) {
        field(name, value);
    }
    for annotation in answer["annotations"].as_object().into_iter().flatten() {
        field("annotation", Some(format!("{}={}", annotation.0, annotation.1.as_str().unwrap_or_default())));
    }
    for (title, name) in [("refers to", "references"), ("referred to by", "referrers")] {
        let rows = answer[name].as_array().map(Vec::as_slice).unwrap_or_default();
        if !rows.is_empty() {
            let is_index = rows.iter().any(|row| row["platform"].is_string());
            let table = if is_index { platforms(rows) } else { descriptors(rows) };
            text.push_str(&format!("\n{title}\n{}", table.render()));
        }
        let total = answer[format!("{name}_total")].as_u64().unwrap_or_default();
        if let Some(more) = total.checked_sub(rows.len() as u64).filter(|more| *more > 0) {
            text.push_str(&format!("  and {more} more\n"));
        }
    }
    text
}

/// A list as text; `None` if it is empty.
fn list(value: &Value) -> Option<String> {
    let words: Vec<_> = value.as_array()?.iter().filter_map(Value::as_str).collect();
    (!words.is_empty()).then(|| words.join(", "))
}

/// The images of an index as a table. The sizes include all their content.
fn platforms(rows: &[Value]) -> Table {
    let mut table = Table::new(&["  PLATFORM", ">SIZE", "DIGEST"]);
    for row in rows {
        let digest = row["digest"].as_str().unwrap_or_default();
        table.row(vec![
            format!("  {}", row["platform"].as_str().unwrap_or("-")),
            row["image_size"].as_u64().map_or_else(|| "-".to_owned(), output::size),
            format!("{digest}{}", not_held(row)),
        ]);
    }
    table
}

/// A table of descriptors.
fn descriptors(rows: &[Value]) -> Table {
    let mut table = Table::new(&["  DIGEST", ">SIZE", "KIND"]);
    for row in rows {
        let kind = row["scan"]
            .as_str()
            .or(row["artifact_type"].as_str())
            .or(row["media_type"].as_str())
            .or(row["kind"].as_str());
        table.row(vec![
            format!("  {}", row["digest"].as_str().unwrap_or_default()),
            row["size"].as_u64().map(output::size).unwrap_or_default(),
            format!("{}{}", kind.unwrap_or_default(), not_held(row)),
        ]);
    }
    table
}

/// A note for content that is not in the repository.
fn not_held(row: &Value) -> &'static str {
    if row["held"] == Value::Bool(false) { " (not held)" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_manifest_is_shown_with_its_references() {
        let answer = json!({
            "repository": "a/b", "digest": "sha256:1", "media_type": "m", "artifact_type": null, "size": 2048,
            "source": null, "subject": null, "tags": ["v1", "latest"], "annotations": { "k": "v\u{1b}[2J" },
            "references": [{ "digest": "sha256:2", "size": 10, "kind": "blob", "held": false }],
            "references_total": 3,
            "referrers": [{ "digest": "sha256:3", "size": 11, "media_type": "m", "artifact_type": "sig" }],
        });
        let expected = "repository    a/b\ndigest        sha256:1\ntype          m\nsize          2.00 KiB\n\
                        tags          v1, latest\nannotation    k=v\\u{1b}[2J\n\
                        \nrefers to\n  DIGEST    SIZE  KIND\n  sha256:2  10 B  blob (not held)\n  and 2 more\n\
                        \nreferred to by\n  DIGEST    SIZE  KIND\n  sha256:3  11 B  sig\n";
        assert_eq!(shown(&answer), expected);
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
        let answer = json!({
            "digest": "sha256:1", "kind": "blob", "size": 2048, "repositories": ["a/b", "c"],
            "nodes": [{ "id": "1", "name": "one", "own": true }, { "id": "2", "name": "two" }],
        });
        let expected = "digest        sha256:1\nkind          blob\nsize          2.00 KiB\nrepository    a/b\n\
                        repository    c\nnode          one (this node)\nnode          two\n";
        assert_eq!(places(&answer), expected);
    }

    #[test]
    fn an_index_is_shown_with_its_platforms() {
        let answer = json!({
            "repository": "a/b", "references_total": 2,
            "references": [
                { "digest": "sha256:1", "size": 7, "kind": "manifest", "held": true,
                  "platform": "linux/amd64", "image_size": 2048 },
                { "digest": "sha256:2", "size": 7, "kind": "manifest", "held": false,
                  "platform": "linux/arm/v7", "image_size": null },
            ],
        });
        let expected = "repository    a/b\n\nrefers to\n  PLATFORM          SIZE  DIGEST\n  linux/amd64   2.00 KiB  sha256:1\n  \
                        linux/arm/v7         -  sha256:2 (not held)\n";
        assert_eq!(shown(&answer), expected);
    }
}
