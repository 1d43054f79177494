//! The nodes of the swarm or cluster as a map, and the layers that they exchange now.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

use bytes::Bytes;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::size;
use dockless_common::swarm::{Group, SwarmAnswer, SwarmRequest};
use http::{HeaderValue, Method, Response, StatusCode, header};
use maud::{Markup, html};
use serde_json::Value;

use super::frame::{bar, live_script, page};
use super::{Visit, html as respond};

/// The page may load its script, and the script this page again.
const CONTENT_SECURITY_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; style-src 'self'; img-src 'self'; script-src 'self'; connect-src 'self'; form-action 'self'; \
     base-uri 'none'; frame-ancestors 'none'",
);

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

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl Member {
    /// A member of a swarm or cluster, with the bytes that `transfers` say about it.
    fn new(value: &Value, state: String, transfers: &[Value]) -> Self {
        let id = text(&value["id"]);
        // Transfers name a member with the beginning of its id.
        let short = id.get(..ID_DIGITS).unwrap_or(&id);
        let moved = |direction: &str| {
            let by_name = transfers.iter().filter_map(|transfer| transfer[direction].as_object()).flatten();
            by_name.filter(|(name, _)| name.ends_with(short)).filter_map(|(_, bytes)| bytes.as_u64()).sum()
        };
        let name = Some(text(&value["name"])).filter(|name| !name.is_empty());
        Self {
            name: name.unwrap_or_else(|| short.to_owned()),
            own: value["own"] == true,
            connected: value["connected"] == true || value["idle"] == true,
            state,
            address: text(&value["addresses"][0]),
            received: moved("received"),
            sent: moved("sent"),
            id,
        }
    }

    fn in_swarm(value: &Value, transfers: &[Value]) -> Self {
        let state = match (&value["connected"], value["round_trip_ms"].as_f64()) {
            (Value::Bool(true), Some(time)) => format!("connected, {time:.1} ms"),
            (Value::Bool(true), None) => "connected".to_owned(),
            _ if value["idle"] == true => "idle".to_owned(),
            _ => "away".to_owned(),
        };
        Self::new(value, state, transfers)
    }

    fn in_cluster(value: &Value) -> Self {
        let state = match (&value["connected"], value["missing_blobs"].as_u64()) {
            (Value::Bool(true), Some(missing)) if missing > 0 => {
                format!("{}, {missing} blobs to copy", text(&value["role"]))
            }
            (Value::Bool(true), _) => text(&value["role"]),
            _ => "away".to_owned(),
        };
        Self::new(value, state, &[])
    }
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.call.require_state()?;
    let (swarm, cluster) = (ask(visit, Group::Swarm, "").await, ask(visit, Group::Cluster, "").await);
    let content = html! {
        div class="row center apart" {
            h1 { "Nodes" }
            span id="refresh" { a class="button" href="/nodes" { "Refresh" } }
        }
        div id="live" {
            @if swarm["joined"] == true { (of_swarm(&swarm, &ask(visit, Group::Swarm, "transfers").await)) }
            @else if cluster["joined"] == true { (of_cluster(&cluster)) }
            @else { (alone()) }
        }
        (live_script())
    };
    let mut response = respond(StatusCode::OK, page(visit, "Nodes", &content));
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY);
    Ok(response)
}

/// What the REST API answers; `null` if the node has no part in it.
async fn ask(visit: &Visit<'_>, group: Group, path: &str) -> Value {
    let Some(parts) = visit.node.swarm else { return Value::Null };
    let request =
        SwarmRequest { method: Method::GET, path: path.to_owned(), query: Vec::new(), body: Bytes::new() };
    match parts.administer(group, request).await {
        SwarmAnswer::Json(status, body) if status.is_success() => {
            serde_json::from_slice(&body).unwrap_or_default()
        }
        _ => Value::Null,
    }
}

fn alone() -> Markup {
    html! {
        p { "This node works alone. With others it can be one registry, here and there:" }
        pre { code { "dockless swarm create" } }
        pre { code { "dockless swarm join TOKEN" } }
    }
}

fn of_swarm(swarm: &Value, transfers: &Value) -> Markup {
    let transfers = transfers["transfers"].as_array().map(Vec::as_slice).unwrap_or_default();
    let own = Member { own: true, connected: true, ..Member::new(swarm, "this node".to_owned(), &[]) };
    let others = swarm["members"].as_array().into_iter().flatten();
    let members: Vec<_> =
        std::iter::once(own).chain(others.map(|one| Member::in_swarm(one, transfers))).collect();
    let few = swarm["repositories"].as_array().map(Vec::as_slice).unwrap_or_default();
    html! {
        (map(&members))
        (table(&members))
        (exchanged(transfers))
        @if !few.is_empty() {
            h2 { "Too few copies" }
            p { "Every repository should have " (swarm["copies"]) " copies. So many have fewer: " (swarm["too_few_copies"]) "." }
            ul { @for one in few { li { (text(&one["name"])) " (" (one["copies"]) ")" } } }
        }
    }
}

fn of_cluster(cluster: &Value) -> Markup {
    let members: Vec<_> =
        cluster["members"].as_array().into_iter().flatten().map(Member::in_cluster).collect();
    html! {
        @if cluster["writable"] != true {
            p class="note bad" role="status" { "Most nodes do not answer: pushes are refused, and pulls go on." }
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
                @for (position, member) in others.iter().enumerate() { (node(place(position), member)) }
                @if let Some(own) = own { (node((x, y), own)) }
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

fn node((x, y): (f64, f64), member: &Member) -> Markup {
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
                        td class="wide" { code { (member.id.get(..ID_DIGITS).unwrap_or(&member.id)) } }
                    }
                }
            }
        }
    }
}

/// The large layers that this node sends and receives.
fn exchanged(transfers: &[Value]) -> Markup {
    let members = |transfer: &Value, direction: &str| {
        let by_name = transfer[direction].as_object().into_iter().flatten();
        by_name.filter_map(|(name, bytes)| Some((name.clone(), bytes.as_u64()?))).collect::<BTreeMap<_, _>>()
    };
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
        h2 { "Transfers" }
        @if transfers.is_empty() { p { "No large layer is exchanged with other nodes now." } } @else {
            table {
                thead { tr {
                    th scope="col" { "Layer" } th scope="col" class="number" { "Here" }
                    th scope="col" { "Received" } th scope="col" { "Sent" }
                } }
                tbody {
                    @for transfer in transfers {
                        @let digest = text(&transfer["digest"]);
                        @let digits = digest.split_once(':').map_or(digest.as_str(), |(_, digits)| digits);
                        @let number = |name: &str| transfer[name].as_u64().unwrap_or_default();
                        tr {
                            th scope="row" {
                                (text(&transfer["repository"])) " " code { (digits.get(..LAYER_DIGITS).unwrap_or(digits)) }
                            }
                            td class="number" {
                                (size(number("held"))) " of " (size(number("size"))) (bar(number("held"), number("size")))
                            }
                            (cell(format!("in-{digits}"), &members(transfer, "received")))
                            (cell(format!("out-{digits}"), &members(transfer, "sent")))
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_swarm_is_drawn_with_its_transfers() {
        let swarm = json!({
            "joined": true, "id": "aaaaaaaaaaaa", "name": "one", "copies": 3, "too_few_copies": 1,
            "repositories": [{ "name": "you/app", "copies": 1 }],
            "members": [
                { "id": "bbbbbbbbbbbb", "name": "<b>two</b>", "connected": true, "round_trip_ms": 0.51, "addresses": ["192.0.2.2:5001"] },
                { "id": "cccccccccccc", "name": "", "connected": false, "addresses": [] },
            ],
        });
        let transfers = json!({ "transfers": [{
            "digest": "sha256:0123456789abcdef", "repository": "you/app", "size": 4096, "held": 1024,
            "received": { "two bbbbbbbb": 1024 }, "sent": {},
        }] });
        let text = of_swarm(&swarm, &transfers).into_string();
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
        let text = of_cluster(&cluster).into_string();
        for part in ["pushes are refused", "follower, 3 blobs to copy", "away"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
