//! The nodes of the swarm or cluster as a map, and the layers that they exchange now.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

use dockless_admin::nodes::get;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::size;
use dockless_common::reply;
use dockless_rest::nodes::{ClusterMember, ClusterStatus, Membership, SwarmMember, Transfer};
use dockless_rest::operations as op;
use http::{Response, StatusCode, header};
use maud::{Markup, html};

use super::frame::{bar, live_script, page, security_policy};
use super::{Visit, html as respond, rollout};

/// Nodes on the map. More could not be told apart; the table has all of them.
const MAP_NODES_MAX: usize = 12;

/// Digits of a node's id, and of a layer's digest.
const ID_DIGITS: usize = 8;
const LAYER_DIGITS: usize = 12;

/// Letters of a name on the map.
const MAP_LETTERS_MAX: usize = 12;

/// The width of the map, the space above and below its outer nodes, and how far those are from its centre.
const MAP_WIDTH: f64 = 480.0;
const MAP_MARGIN: f64 = 40.0;
const DISTANCE: (f64, f64) = (180.0, 85.0);

/// A node as it is shown.
struct Member {
    id: String,
    name: String,
    own: bool,
    connected: bool,
    /// What else is known, in words.
    state: String,
    address: String,
    /// Bytes of running transfers.
    received: u64,
    sent: u64,
}

impl Member {
    /// A connected node without transfers.
    fn new(id: &str, name: &str, addresses: &[String], state: String) -> Self {
        let name = if name.is_empty() { short(id) } else { name };
        let address = addresses.first().cloned().unwrap_or_default();
        let (id, name) = (id.to_owned(), name.to_owned());
        Self { id, name, own: false, connected: true, state, address, received: 0, sent: 0 }
    }

    fn in_swarm(member: &SwarmMember, transfers: &[Transfer]) -> Self {
        let state = match (member.connected, member.round_trip_ms) {
            (true, Some(time)) => format!("connected, {time:.1} ms"),
            (true, None) => "connected".to_owned(),
            _ if member.idle => "idle".to_owned(),
            _ => "away".to_owned(),
        };
        // Transfers name a member with the beginning of its id.
        let bytes = |by_name: &BTreeMap<String, u64>| -> u64 {
            by_name.iter().filter(|(name, _)| name.ends_with(short(&member.id))).map(|(_, bytes)| bytes).sum()
        };
        Self {
            connected: member.connected || member.idle,
            received: transfers.iter().map(|transfer| bytes(&transfer.received)).sum(),
            sent: transfers.iter().map(|transfer| bytes(&transfer.sent)).sum(),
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
            ..Self::new(&member.id, &member.name, &member.addresses, state)
        }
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
            let own = running.nodes.first().map_or(&[][..], |own| &own.transfers);
            html! { (rollout::section(&running)) (of_swarm(&swarm, own)) }
        }
        None => {
            let cluster = get(node, op::ShowCluster::at()).await;
            cluster.filter(|cluster| cluster.joined).map_or_else(alone, |cluster| of_cluster(&cluster))
        }
    };
    let content = html! {
        div class="row center apart" {
            h1 { "Nodes" }
            span id="refresh" { a class="button" href="/nodes" { "Refresh" } }
        }
        div id="live" { (live) }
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

fn of_swarm(swarm: &Membership, transfers: &[Transfer]) -> Markup {
    let own =
        Member { own: true, ..Member::new(&swarm.id, &swarm.name, &swarm.addresses, "this node".to_owned()) };
    let others = swarm.members.iter().map(|one| Member::in_swarm(one, transfers));
    let members: Vec<_> = std::iter::once(own).chain(others).collect();
    let few = &swarm.repositories;
    html! {
        (map(&members))
        (table(&members))
        (exchanged(transfers))
        @if !few.is_empty() {
            h2 { "Too few copies" }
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
        (map(&members))
        (table(&members))
    }
}

/// This node in the middle and the others around it. The table has the same in words.
fn map(members: &[Member]) -> Markup {
    let others: Vec<_> = members.iter().filter(|member| !member.own).take(MAP_NODES_MAX).collect();
    let angle = |position: usize| TAU * position as f64 / others.len() as f64;
    let height = (0..others.len()).map(|position| angle(position).sin().abs()).fold(0.0, f64::max);
    let (x, y) = (MAP_WIDTH / 2.0, MAP_MARGIN + DISTANCE.1 * height);
    let place =
        |position: usize| (x + DISTANCE.0 * angle(position).cos(), y + DISTANCE.1 * angle(position).sin());
    let own = members.iter().find(|member| member.own);
    html! {
        @if !others.is_empty() {
            svg class="map" viewBox=(format!("0 0 {MAP_WIDTH} {:.0}", 2.0 * y)) aria-hidden="true" {
                @for (position, member) in others.iter().enumerate() {
                    @let (to_x, to_y) = place(position);
                    line x1=(x) y1=(y) x2={ (format!("{to_x:.0}")) } y2={ (format!("{to_y:.0}")) } class=(member.line()) {}
                }
                @for (position, member) in others.iter().enumerate() {
                    @let (at_x, at_y) = place(position);
                    (node(at_x, at_y, member))
                }
                @if let Some(own) = own { (node(x, y, own)) }
            }
        }
    }
}

impl Member {
    /// How the line to this node looks.
    fn line(&self) -> &'static str {
        match (self.connected, self.received + self.sent) {
            (false, _) => "away",
            (true, 0) => "idle",
            (true, _) => "busy",
        }
    }
}

fn node(x: f64, y: f64, member: &Member) -> Markup {
    let name: String = member.name.chars().take(MAP_LETTERS_MAX).collect();
    let class = if member.own { "own" } else { member.line() };
    html! {
        circle cx=(format!("{x:.0}")) cy=(format!("{y:.0}")) r="12" class=(class) {}
        text x=(format!("{x:.0}")) y=(format!("{:.0}", y + 28.0)) text-anchor="middle" { (name) }
    }
}

fn table(members: &[Member]) -> Markup {
    html! {
        table {
            thead { tr {
                th scope="col" { "Node" } th scope="col" { "State" } th scope="col" class="wide" { "Address" }
                th scope="col" class="wide" { "Id" }
            } }
            tbody {
                @for member in members {
                    tr {
                        th scope="row" { (member.name) @if member.own { " " span class="badge" { "this node" } } }
                        td { @if !member.own || member.state != "this node" { (member.state) } }
                        td class="wide" { (member.address) }
                        td class="wide" { code { (short(&member.id)) } }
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
        let swarm = json!({
            "id": "aaaaaaaaaaaa", "name": "one", "zone": "", "addresses": [], "copies": 3, "too_few_copies": 1,
            "repositories": [{ "name": "you/app", "copies": 1 }], "members": [two, away],
        });
        let transfer = json!({
            "digest": dockless_oci::Digest::sha256(b""), "repository": "you/app", "size": 4096, "held": 1024,
            "received": { "two bbbbbbbb": 1024 }, "sent": {},
        });
        let text = of_swarm(&from_value(swarm).unwrap(), &[from_value(transfer).unwrap()]).into_string();
        for part in [
            "&lt;b&gt;two",
            "connected, 0.5 ms",
            "class=\"busy\"",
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
        let cluster = json!({ "joined": true, "writable": false, "members": [
            { "id": "1", "name": "a", "own": true, "connected": true, "role": "follower", "missing_blobs": 3, "addresses": [] },
            { "id": "2", "name": "b", "own": false, "connected": false, "role": "follower", "missing_blobs": null, "addresses": [] },
        ] });
        let text = of_cluster(&from_value(cluster).unwrap()).into_string();
        for part in ["pushes are refused", "follower, 3 blobs to copy", "away"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
