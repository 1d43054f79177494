//! `dockless pulls`: who pulled which images lately, and where the bytes came from.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::manifest::ReferenceKind;
use dockless_rest::activity::{self, ImagePull, PullClient, UnconfirmedRow};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;

use crate::NodeArgs;
use crate::admin_client::Received;
use crate::terminal::output::{self, Table};

/// `dockless pulls [-n N]`.
#[derive(Args)]
#[command(after_help = "\
Each line is one image pull, without the layers that the client already had.
FROM is the source: the node's own `memory` or `store`, or a container engine.
It also says how many bytes deltas have saved on a slow link.
A second table has the tags that were served, and the pushes that were
acknowledged, without confirmation by other members or the upstream registry.
The node remembers the latest 1000 requests until it stops; --json prints each
of them, too.")]
pub(crate) struct Pulls {
    /// The number of pulls to show, newest first
    #[arg(short, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    n: u16,
    #[command(flatten)]
    node: NodeArgs,
}

impl Pulls {
    /// Prints the list.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        client.note_cache_only();
        let answer: Received<activity::Pulls> = client.ask(op::ListPulls::at().with("n", self.n)).await?;
        if self.node.json {
            return output::json(&answer);
        }
        let now_ms = Runtime::real().clock.unix_ms();
        if answer.images.is_empty() {
            output::note("no pulls since the node was started");
        } else {
            output::text(&shown(&answer.images, now_ms))?;
        }
        if !answer.unconfirmed.is_empty() {
            output::text(&format!("\n{}", unconfirmed(&answer.unconfirmed, now_ms)))?;
        }
        Ok(())
    }
}

fn unconfirmed(rows: &[UnconfirmedRow], now_ms: u64) -> String {
    let mut table = Table::new(&[">AGO", "UNCONFIRMED", "DIGEST", "WHY", "CLIENT"]);
    for row in rows {
        let why = match row.reason.as_str() {
            "members_away" => "pulled while members were away",
            "cut_off" => "pulled while cut off from the cluster",
            "upstream_down" => "pulled while the upstream was down",
            "previous_image" => "pulled the previous image",
            "one_copy" => "pushed with one copy",
            other => other,
        };
        let image = match &row.tag {
            Some(tag) => format!("{}:{tag}", row.repository),
            None => row.repository.to_string(),
        };
        table.row(vec![
            output::elapsed(now_ms.saturating_sub(row.at_ms) / 1000),
            image,
            output::digits(&row.digest).to_string(),
            why.to_owned(),
            client(&row.client),
        ]);
    }
    table.render()
}

/// The text output at the time `now_ms`.
fn shown(images: &[ImagePull], now_ms: u64) -> String {
    let mut table = Table::new(&[">AGO", "IMAGE", ">SENT", ">TOOK", ">SPEED", "FROM", "CLIENT"]);
    for image in images {
        let (began, ended, sent) = (image.began_ms, image.ended_ms, image.sent);
        let lasted_ms = ended.unwrap_or(now_ms).saturating_sub(began);
        let took = output::lasted(lasted_ms) + if ended.is_some() { "" } else { " so far" };
        table.row(vec![
            output::elapsed(now_ms.saturating_sub(began) / 1000),
            name(image),
            output::size(sent),
            took,
            // Of less than a millisecond, nothing can be said.
            match sent.saturating_mul(1_000).checked_div(lasted_ms) {
                Some(speed) => format!("{}/s", output::size(speed)),
                None => "-".to_owned(),
            },
            origins(image),
            client(&image.client),
        ]);
    }
    table.render()
}

/// The name of an image with its tag, otherwise with the beginning of its digest.
fn name(ImagePull { repository, kind, tag, digest, .. }: &ImagePull) -> String {
    if let Some(tag) = tag {
        return format!("{repository}:{tag}");
    }
    let kind = if *kind == ReferenceKind::Blob { "blob " } else { "" };
    format!("{kind}{repository}@{}:{}", digest.algorithm(), output::digits(digest))
}

/// The sources of the bytes, and what deltas saved. `memory` is only shown if all bytes came from there.
fn origins(image: &ImagePull) -> String {
    let elsewhere: Vec<&str> =
        image.from.iter().map(String::as_str).filter(|from| *from != "memory").collect();
    let from = if elsewhere.is_empty() { image.from.join(", ") } else { elsewhere.join(", ") };
    if image.saved == 0 { from } else { format!("{from} (deltas saved {})", output::size(image.saved)) }
}

/// The user, address and program of the client, as far as they are known.
fn client(PullClient { user, address, agent }: &PullClient) -> String {
    let words: Vec<&str> = [user, address, agent].into_iter().filter_map(Option::as_deref).collect();
    if words.is_empty() { "-".to_owned() } else { words.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pull_is_shown_with_its_client_and_source() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        let images = [
            json!({ "began_ms": 61_000, "ended_ms": 61_250, "repository": "a/b", "kind": "manifest", "tag": "1",
                    "digest": digest, "sent": 2048, "from": ["store", "memory"], "user": "alice",
                    "address": "10.0.0.7", "agent": "docker/26.1.5", "saved": 0 }),
            json!({ "began_ms": 1_000, "ended_ms": null, "repository": "a/b", "kind": "blob", "tag": null,
                    "digest": digest, "sent": 10, "from": ["engine unix:///a"], "user": null, "address": null,
                    "agent": null, "saved": 0 }),
        ];
        let expected = [
            "AGO      IMAGE                         SENT      TOOK            SPEED       FROM              CLIENT",
            "2 s      a/b:1                         2.00 KiB  250 ms          8.00 KiB/s  store             alice 10.0.0.7 docker/26.1.5",
            "1 m 2 s  blob a/b@sha256:abababababab  10 B      1 m 2 s so far  0 B/s       engine unix:///a  -",
        ];
        let shown = shown(&images.map(|image| serde_json::from_value(image).unwrap()), 63_000);
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(shown.lines().map(words).collect::<Vec<_>>(), expected.map(words));
    }
}
