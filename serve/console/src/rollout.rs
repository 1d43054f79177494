//! A running rollout on the page of the nodes: for each repository, who has how much, and from whom.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dockless_common::readable::{count, size};
use dockless_oci::{Digest, RepositoryName};
use dockless_rest::nodes::{NodeProgress, Rollout};
use maud::{Markup, html};

use super::frame::repository_path;

/// The senders that a row names.
const SENDERS_MAX: usize = 3;

/// The rows of nodes without a report.
const INFERRED_MAX: usize = 100;

/// The layers of a repository that are on their way, with their sizes.
type Layers<'a> = BTreeMap<&'a Digest, u64>;

/// What one node has of them.
struct Share<'a> {
    held: u64,
    /// Whether the node has not reported, and may have more than others say that they have sent to it.
    is_inferred: bool,
    sent: u64,
    /// Bytes by sender, the most first.
    received: Vec<(&'a str, u64)>,
}

impl<'a> Share<'a> {
    /// `None` if the node takes no part. The numbers come from other members, so they may be anything.
    fn of(node: &'a NodeProgress, layers: &Layers<'_>) -> Option<Self> {
        let (mut amounts, mut senders, mut sent) = (Vec::new(), BTreeMap::<&str, u64>::new(), 0);
        for (digest, bytes) in layers {
            let transfer = node.transfers.iter().find(|transfer| transfer.digest == **digest);
            let stored = node.stored.contains(digest).then_some(*bytes);
            amounts.extend(stored.or(transfer.map(|transfer| transfer.held.min(*bytes))));
            let Some(transfer) = transfer else { continue };
            sent = sum(transfer.sent.values().chain([&sent]));
            for (sender, bytes) in &transfer.received {
                let total = senders.entry(sender).or_default();
                *total = total.saturating_add(*bytes);
            }
        }
        let mut received = Vec::from_iter(senders);
        received.sort_by_key(|(_, bytes)| Reverse(*bytes));
        (!amounts.is_empty()).then(|| Self { held: sum(&amounts), is_inferred: false, sent, received })
    }

    /// The share of a node that was not asked or has not answered, from the reports of its senders.
    fn inferred(rollout: &'a Rollout, label: &str, layers: &Layers<'_>) -> Self {
        let mut received: Vec<(&str, u64)> = Vec::new();
        for node in &rollout.nodes {
            let transfers = node.transfers.iter().filter(|transfer| layers.contains_key(&transfer.digest));
            received.push((&node.node, sum(transfers.filter_map(|transfer| transfer.sent.get(label)))));
        }
        received.retain(|(_, bytes)| *bytes > 0);
        received.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let held = sum(received.iter().map(|(_, bytes)| bytes)).min(sum(layers.values()));
        Self { held, is_inferred: true, sent: 0, received }
    }
}

fn sum<'a>(amounts: impl IntoIterator<Item = &'a u64>) -> u64 {
    amounts.into_iter().fold(0, |sum: u64, amount| sum.saturating_add(*amount))
}

/// The name in the label `NAME ID`, or all of it if another node has this name too.
fn name<'a>(rollout: &Rollout, label: &'a str) -> &'a str {
    let Some((name, _)) = label.rsplit_once(' ') else { return label };
    let mut others =
        rollout.nodes.iter().map(|node| &node.node).chain(&rollout.silent).filter(|other| *other != label);
    if others.any(|other| other.rsplit_once(' ').is_some_and(|(other, _)| other == name)) {
        label
    } else {
        name
    }
}

pub(super) fn section(rollout: &Rollout) -> Markup {
    let mut repositories = BTreeMap::<&RepositoryName, Layers<'_>>::new();
    for transfer in rollout.nodes.iter().flat_map(|node| &node.transfers) {
        repositories
            .entry(&transfer.repository)
            .or_default()
            .entry(&transfer.digest)
            .or_insert(transfer.size);
    }
    html! {
        @for (repository, layers) in &repositories { (table(rollout, repository, layers)) }
        @if !repositories.is_empty() {
            @if !rollout.silent.is_empty() {
                p class="faint name" {
                    "No report from " (Vec::from_iter(rollout.silent.iter().map(|label| name(rollout, label))).join(", "))
                    ": too slow."
                }
            }
            @if rollout.unasked > 0 { p class="faint" { "Not asked: " (count(rollout.unasked as u64, "further member")) "." } }
        }
    }
}

fn table(rollout: &Rollout, repository: &RepositoryName, layers: &Layers<'_>) -> Markup {
    let total = sum(layers.values());
    let shares = rollout.nodes.iter().filter_map(|node| Some((node.node.as_str(), Share::of(node, layers)?)));
    let mut shares = Vec::from_iter(shares);
    let transfers = rollout.nodes.iter().flat_map(|node| &node.transfers);
    let transfers = transfers.filter(|transfer| layers.contains_key(&transfer.digest));
    let mut receivers: BTreeSet<&String> = transfers.flat_map(|transfer| transfer.sent.keys()).collect();
    receivers.retain(|label| rollout.nodes.iter().all(|node| node.node != **label));
    for label in receivers.into_iter().take(INFERRED_MAX) {
        shares.push((label.as_str(), Share::inferred(rollout, label, layers)));
    }
    shares.sort_by_key(|(label, _)| *label);
    // Only the receiver counts the bytes of a layer that is not sent in pieces.
    let mut passed_on = BTreeMap::<&str, u64>::new();
    for (sender, bytes) in shares.iter().flat_map(|(_, share)| &share.received) {
        let total = passed_on.entry(sender).or_default();
        *total = total.saturating_add(*bytes);
    }
    for (label, share) in &mut shares {
        share.sent = share.sent.max(passed_on.get(label).copied().unwrap_or_default());
    }
    let complete = shares.iter().filter(|(_, share)| share.held == total).count();
    html! {
        h2 class="name" { "Rollout of " a href=(repository_path(repository)) { (repository) } }
        p class="facts" {
            span { (count(layers.len() as u64, "layer")) " on the way" }
            span { (size(total)) }
            span { "complete on " (complete) " of " (count(shares.len() as u64, "node")) }
        }
        table class="cards rollout" {
            thead { tr {
                th scope="col" { "Node" } th scope="col" { "Has" } th scope="col" { "From" }
                th scope="col" class="number" { "Passed on" }
            } }
            tbody {
                @for (label, share) in &shares {
                    @let percent = u128::from(share.held) * 100 / u128::from(total.max(1));
                    tr {
                        th scope="row" title=(label) { (name(rollout, label)) }
                        td class="progress" {
                            progress max="100" value=(percent) aria-hidden="true" {}
                            span { (percent) " %" } span class="faint" { (size(share.held)) @if share.is_inferred { " or more" } }
                        }
                        td class="senders" {
                            @for (sender, bytes) in share.received.iter().take(SENDERS_MAX) {
                                span { (name(rollout, sender)) " " span class="faint" { (size(*bytes)) } } " "
                            }
                            @if share.received.len() > SENDERS_MAX {
                                span class="faint" { "and " (share.received.len() - SENDERS_MAX) " more" }
                            }
                        }
                        td class="number" { @if share.sent > 0 { (size(share.sent)) span class="unit" { " passed on" } } }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn stored_and_arriving_layers_add_up_for_each_node() {
        let [one, two] = [b"1", b"2"].map(|bytes| Digest::sha256(bytes));
        let transfer = |digest: &Digest, held: u64| {
            json!({ "digest": digest, "repository": "you/app", "size": 2048, "held": held,
                    "received": { "<b>a</b> aaaaaaaa": held }, "sent": { "f ffffffff": 512 } })
        };
        let rollout = json!({ "silent": ["b eeeeeeee"], "unasked": 2, "nodes": [
            { "node": "<b>a</b> aaaaaaaa", "transfers": [], "stored": [one, two], "received": {} },
            { "node": "b bbbbbbbb", "transfers": [transfer(&two, 1024)], "stored": [one], "received": {} },
            { "node": "c cccccccc", "transfers": [transfer(&one, u64::MAX), transfer(&two, 7)], "stored": [],
              "received": {} },
            { "node": "bystander dddddddd", "transfers": [], "stored": [], "received": {} },
        ] });
        let text = section(&from_value(rollout).unwrap()).into_string();
        for part in [
            "complete on 1 of 4 nodes",
            "1.50 KiB or more",
            "100 %",
            "75 %",
            "50 %",
            "No report from b eeeeeeee:",
            "2 further members",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<b>") && !text.contains("bystander"), "{text}");
    }
}
