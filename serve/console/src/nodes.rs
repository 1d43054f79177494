//! The nodes of the swarm or cluster, whether everything is copied, and the layers that they exchange.

mod caches;
mod picture;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dockless_admin::nodes::get;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, size};
use dockless_common::reply;
use dockless_rest::nodes::{ClusterMember, ClusterStatus, Membership, NodeProgress, SwarmMember, Transfer};
use dockless_rest::operations as op;
use http::{Response, StatusCode, header};
use maud::{Markup, html};

use super::frame::{bar, live_script, page, security_policy};
use super::{Visit, html as respond, rollout};

/// Digits of a node's id, and of a layer's digest.
const ID_DIGITS: usize = 8;
const LAYER_DIGITS: usize = 12;

/// The senders that are named for a node, and the sources for its pulls.
const SENDERS_MAX: usize = 3;

/// A node as it is shown.
struct Member {
    id: String,
    name: String,
    own: bool,
    connected: bool,
    /// What else is known, in words.
    state: String,
    address: String,
    /// Empty if it has none.
    zone: String,
    /// How many of its repositories lack replicas, or in a cluster how many blobs it lacks; `None` if that is unknown.
    lacks: Option<u64>,
    /// The bytes that it has received lately, by the label of their sender, the most first.
    senders: Vec<(String, u64)>,
}

impl Member {
    /// A connected node of which nothing else is known.
    fn new(id: &str, name: &str, addresses: &[String], state: String) -> Self {
        let name = if name.is_empty() { short(id) } else { name };
        let address = addresses.first().cloned().unwrap_or_default();
        let (id, name, zone) = (id.to_owned(), name.to_owned(), String::new());
        Self { id, name, own: false, connected: true, state, address, zone, lacks: None, senders: Vec::new() }
    }

    fn in_swarm(member: &SwarmMember) -> Self {
        let state = match (member.connected, member.round_trip_ms) {
            (true, Some(time)) => format!("connected, {time:.1} ms"),
            (true, None) => "connected".to_owned(),
            _ if member.idle => "idle".to_owned(),
            _ => "away".to_owned(),
        };
        Self {
            connected: member.connected || member.idle,
            zone: member.zone.clone(),
            ..Self::new(&member.id, &member.name, &member.addresses, state)
        }
    }

    fn in_cluster(member: &ClusterMember) -> Self {
        let state = match (member.connected, member.missing_blobs) {
            (true, Some(missing @ 1..)) => format!("{}, {missing} blobs to copy", member.role),
            (true, _) => member.role.clone(),
            (false, _) => "away".to_owned(),
        };
        Self {
            own: member.own,
            connected: member.connected,
            lacks: member.missing_blobs.filter(|_| member.connected),
            ..Self::new(&member.id, &member.name, &member.addresses, state)
        }
    }

    /// Reports name a member with the beginning of its id.
    fn is_labelled(&self, label: &str) -> bool {
        label.ends_with(short(&self.id))
    }

    fn add_report(&mut self, reports: &[NodeProgress]) {
        let Some(report) = reports.iter().find(|report| self.is_labelled(&report.node)) else { return };
        self.lacks = report.lacking_replicas.map(|count| count as u64);
        self.senders = report.received.clone().into_iter().collect();
        self.senders.sort_by_key(|(_, bytes)| Reverse(*bytes));
    }
}

fn short(id: &str) -> &str {
    id.get(..ID_DIGITS).unwrap_or(id)
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ShowSwarm::at()).await?;
    let node = &visit.node;
    let swarm = get(node, op::ShowSwarm::at()).await.and_then(|status| status.membership);
    let live = match swarm {
        Some(swarm) => {
            let running = get(node, op::ShowRollout::at()).await.unwrap_or_default();
            html! { (rollout::section(&running)) (of_swarm(&swarm, &running.nodes, &pull_sources(visit))) }
        }
        None => {
            let cluster = get(node, op::ShowCluster::at()).await;
            cluster.filter(|cluster| cluster.joined).map_or_else(alone, |cluster| of_cluster(&cluster))
        }
    };
    let caches = caches::section(visit).await;
    let content = html! {
        div class="row center apart" {
            h1 { "Nodes" }
            span id="refresh" { a class="button" href="/nodes" { "Refresh" } }
        }
        div id="live" { (live) (caches) }
        (live_script())
    };
    let mut response = respond(StatusCode::OK, page(visit, "Nodes", &content));
    reply::set(response.headers_mut(), header::CONTENT_SECURITY_POLICY, &security_policy(true));
    Ok(response)
}

fn alone() -> Markup {
    html! {
        p { "This node works alone. With others it can be one registry, here and there:" }
        pre { code { "dockless swarm create" } }
        pre { code { "dockless join TOKEN" } }
    }
}

/// Where this node got what its clients have pulled lately.
fn pull_sources(visit: &Visit<'_>) -> Markup {
    let mut sources = BTreeMap::<String, u64>::new();
    for pull in visit.call.registry.pulls() {
        let source = if ["memory", "store"].contains(&&*pull.from) { "its own disk" } else { &pull.from };
        *sources.entry(source.to_owned()).or_default() += pull.sent;
    }
    let mut sources = Vec::from_iter(sources);
    sources.sort_by_key(|(_, bytes)| Reverse(*bytes));
    html! {
        @if sources.is_empty() { strong { "None" } } @else { strong { (size(sources.iter().map(|(_, bytes)| bytes).sum())) } }
        @for (source, bytes) in sources.iter().take(SENDERS_MAX) { div class="faint" { (size(*bytes)) " from " (source) } }
    }
}

/// `reports` begins with that of this node.
fn of_swarm(swarm: &Membership, reports: &[NodeProgress], pulls: &Markup) -> Markup {
    let own = Member::new(&swarm.id, &swarm.name, &swarm.addresses, String::new());
    let own = Member { own: true, zone: swarm.zone.clone(), ..own };
    let mut members = Vec::from_iter([own].into_iter().chain(swarm.members.iter().map(Member::in_swarm)));
    members.iter_mut().for_each(|member| member.add_report(reports));
    if !swarm.copied {
        members[0].lacks = Some((swarm.too_few_copies + swarm.copies_away).max(1) as u64);
    }
    let few = &swarm.repositories;
    html! {
        (answers(&members, Some(pulls)))
        (picture::draw(&members))
        (table(&members))
        (exchanged(reports.first().map_or(&[], |own| &own.transfers)))
        @if !few.is_empty() {
            h2 { "Missing replicas" }
            p { "Every repository should have " (swarm.copies) " copies. So many have fewer: " (swarm.too_few_copies) "." }
            ul { @for one in few { li { (one.name) " (" (one.copies) ")" } } }
        }
    }
}

fn of_cluster(cluster: &ClusterStatus) -> Markup {
    let members: Vec<_> = cluster.members.iter().map(Member::in_cluster).collect();
    html! {
        @if !cluster.writable {
            p class="note bad" role="status" { "The cluster has no quorum: pushes are refused, and pulls continue." }
        }
        (answers(&members, None))
        (picture::draw(&members))
        (table(&members))
    }
}

/// Everything counts as copied only if each member has said so.
fn answers(members: &[Member], pulls: Option<&Markup>) -> Markup {
    let number = |holds: fn(&Member) -> bool| members.iter().filter(|member| holds(member)).count() as u64;
    let (away, short) = (number(|member| !member.connected), number(|member| member.lacks > Some(0)));
    let unknown = number(|member| member.lacks.is_none());
    let zones =
        BTreeSet::from_iter(members.iter().map(|member| &member.zone).filter(|zone| !zone.is_empty()));
    html! {
        dl class="answers" {
            div { dt { "Members" } dd {
                strong { (count(members.len() as u64, "node")) @if !zones.is_empty() { " in " (count(zones.len() as u64, "zone")) } }
                @if away > 0 { div class="minus" { (away) " away" } } @else { div class="faint" { "none is away" } }
            } }
            div { dt { "Replicas" } dd {
                @if short > 0 { strong class="caution" { "Not everything is copied" } div class="faint" { "says the report of " (count(short, "node")) } }
                @else if members.len() == 1 { strong class="caution" { "None" } div class="faint" { "there is no other member" } }
                @else if unknown > 0 { strong { "Unknown" } div class="faint" { "no report from " (count(unknown, "node")) } }
                @else { strong class="plus" { "Everything is copied" } }
            } }
            @if let Some(pulls) = pulls { div { dt { "Recent pulls at this node" } dd { (pulls) } } }
        }
    }
}

fn table(members: &[Member]) -> Markup {
    let has_zones = members.iter().any(|member| !member.zone.is_empty());
    let has_senders = members.iter().any(|member| !member.senders.is_empty());
    let name = |label: &str| {
        members.iter().find(|member| member.is_labelled(label)).map(|member| member.name.clone())
    };
    html! {
        table class="cards" {
            thead { tr {
                th scope="col" { "Node" } @if has_zones { th scope="col" { "Zone" } } th scope="col" { "State" }
                @if has_senders { th scope="col" { "Recent senders" } }
                th scope="col" { "Address" } th scope="col" { "Id" }
            } }
            tbody {
                @for member in members {
                    tr {
                        th scope="row" { (member.name) @if member.own { " " span class="badge" { "this node" } } }
                        @if has_zones { td { (member.zone) } }
                        td { (member.state) @if member.lacks > Some(0) { div class="caution" { "not all copied" } } }
                        @if has_senders {
                            td class="senders" {
                                @for (label, bytes) in member.senders.iter().take(SENDERS_MAX) {
                                    span { (name(label).as_ref().unwrap_or(label)) " " span class="faint" { (size(*bytes)) } } " "
                                }
                            }
                        }
                        td class="short" { (member.address) }
                        td class="digest" { code { (short(&member.id)) } }
                    }
                }
            }
        }
    }
}

/// The large layers that this node sends and receives.
fn exchanged(transfers: &[Transfer]) -> Markup {
    let cell = |id: String, by_name: &BTreeMap<String, u64>| {
        let bytes: u64 = by_name.values().sum();
        html! {
            td {
                @if bytes > 0 {
                    span id=(id) data-bytes=(bytes) { (size(bytes)) }
                    div class="faint" { (by_name.keys().cloned().collect::<Vec<_>>().join(", ")) }
                }
            }
        }
    };
    html! {
        h2 { "Transfers of this node" }
        @if transfers.is_empty() { p { "No large layer is exchanged with other nodes now." } } @else {
            table {
                thead { tr {
                    th scope="col" { "Layer" } th scope="col" class="number" { "Here" }
                    th scope="col" { "Received" } th scope="col" { "Sent" }
                } }
                tbody {
                    @for transfer in transfers {
                        @let digits = transfer.digest.hex();
                        tr {
                            th scope="row" {
                                (transfer.repository) " " code { (digits.get(..LAYER_DIGITS).unwrap_or(digits)) }
                            }
                            td class="number" {
                                (size(transfer.held)) " of " (size(transfer.size)) (bar(transfer.held, transfer.size))
                            }
                            (cell(format!("in-{digits}"), &transfer.received))
                            (cell(format!("out-{digits}"), &transfer.sent))
                        }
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
    fn a_swarm_is_drawn_with_its_transfers() {
        let two = SwarmMember {
            id: "bbbbbbbbbbbb".to_owned(),
            name: "<b>two</b>".to_owned(),
            connected: true,
            round_trip_ms: Some(0.51),
            ..SwarmMember::default()
        };
        let away = SwarmMember { id: "cccccccccccc".to_owned(), ..SwarmMember::default() };
        let swarm = Membership {
            id: "aaaaaaaaaaaa".to_owned(),
            name: "one".to_owned(),
            copies: 3,
            too_few_copies: 1,
            repositories: from_value(json!([{ "name": "you/app", "copies": 1 }])).unwrap(),
            members: vec![two, away],
            ..Membership::default()
        };
        let transfer = json!({
            "digest": dockless_oci::Digest::sha256(b""), "repository": "you/app", "size": 4096, "held": 1024,
            "received": { "two bbbbbbbb": 1024 }, "sent": {},
        });
        let report = json!({ "node": "one aaaaaaaa", "transfers": [transfer], "stored": [], "received": { "two bbbbbbbb": 2048 } });
        let text = of_swarm(&swarm, &[from_value(report).unwrap()], &html! {}).into_string();
        for part in [
            "&lt;b&gt;two",
            "connected, 0.5 ms",
            "two&lt;/b&gt; to one: 2.00 KiB",
            "Not everything is copied",
            "class=\"away\"",
            "cccccccc",
            "1.00 KiB of 4.00 KiB",
            "data-bytes=\"1024\"",
            "two bbbbbbbb",
            "you/app (1)",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<b>two"), "{text}");
    }

    #[test]
    fn a_cluster_without_a_majority_says_so() {
        let cluster = json!({ "joined": true, "writable": false, "problems": [], "members": [
            { "id": "1", "name": "a", "own": true, "connected": true, "role": "follower", "missing_blobs": 3, "addresses": [] },
            { "id": "2", "name": "b", "own": false, "connected": false, "role": "follower", "missing_blobs": null, "addresses": [] },
        ] });
        let text = of_cluster(&from_value(cluster).unwrap()).into_string();
        for part in ["pushes are refused", "follower, 3 blobs to copy", "away"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
