//! The first page of the administration: release, disk, certificate, backup, nodes and problems at a glance.

use dockless_admin::problems;
use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::readable::{count, date, size};
use dockless_registry::Error;
use dockless_registry::jobs::Topology;
use dockless_rest::node::RegistryProblems;
use dockless_rest::operations as op;
use http::{Response, StatusCode};
use maud::{Markup, html};

use super::frame::{ago, page};
use super::{Visit, certificate, html as respond};

pub(super) const PATH: &str = "/state";

pub(super) async fn show(visit: &Visit<'_>) -> Result<Response<ResponseBody>, ApiError> {
    visit.permit(op::ListProblems::at()).await?;
    let (node, registry) = (&visit.node, visit.call.registry);
    let problems = problems::of_members(node).await?;
    let stored = registry.stored().view()?.totals().map_err(Error::from)?.bytes;
    let asked = registry.clone();
    // It asks the disk, which may hang.
    let disk = node.runtime.blocking("disk space", move || asked.disk()).await.map_err(Error::from)?;
    let started_ms = node.runtime.clock.unix_ms().saturating_sub(node.uptime.as_secs() * 1000);
    let content = html! {
        h1 { "State" }
        dl class="answers state" {
            div { dt { "Problems" } dd { (of_problems(&problems)) } }
            div {
                dt { "Disk" }
                dd {
                    strong { @match disk { Some(disk) => { (size(disk.free)) " free" }, None => "Free space unknown" } }
                    div class="faint" { a href="/disk" { (size(stored)) " stored" } }
                }
            }
            div {
                dt { "Last backup" }
                dd {
                    @match registry.stored().backup_times()?.last_ms {
                        Some(at_ms) => strong { (ago(visit, at_ms)) },
                        None => { strong class="caution" { "None yet" } div class="faint" { code { "dockless backup DIR" } } },
                    }
                }
            }
            div { dt { "Certificate" } dd { (of_certificate(visit)) } }
            div { dt { "Nodes" } dd { (of_nodes(visit)) } }
            div {
                dt { "Release" }
                dd { strong { (node.facts.version) } div class="faint" { "started " (ago(visit, started_ms)) } }
            }
        }
    };
    Ok(respond(StatusCode::OK, page(visit, "State", &content)))
}

fn of_problems(RegistryProblems { members }: &RegistryProblems) -> Markup {
    let found: usize = members.iter().map(|member| member.problems.len()).sum();
    let silent = members.iter().filter(|member| member.unknown.is_some()).count();
    html! {
        @if found + silent == 0 { strong class="plus" { "None" } } @else {
            strong { a class="danger" href=(super::problems::PATH) { (count(found as u64, "problem")) } }
            @if silent > 0 { div class="faint" { "no answer from " (count(silent as u64, "member")) } }
        }
    }
}

fn of_certificate(visit: &Visit<'_>) -> Markup {
    let host = certificate::host(visit);
    html! {
        @match visit.node.tls {
            None => { strong { "None" } div class="faint" { "this node speaks plain HTTP" } },
            Some(tls) if tls.is_own_for(host) => {
                strong { "From its own CA" }
                div class="faint" { a href=(certificate::PATH) { "Trust it in a browser" } }
            },
            Some(tls) => {
                strong { @if tls.problems().is_empty() { "Valid" } @else { "Needs attention" } }
                @if let Some(at_ms) = tls.expires_ms(host) { div class="faint" { "until " (date(at_ms)) " UTC" } }
            },
        }
    }
}

fn of_nodes(visit: &Visit<'_>) -> Markup {
    let workers = visit.call.registry.jobs().workers();
    let reachable = 1 + workers.others.iter().filter(|member| member.is_reachable).count();
    html! {
        @if workers.topology == Topology::Alone { strong { "This one alone" } } @else {
            strong { a href="/nodes" { (reachable) " of " (workers.others.len() + 1) " reachable" } }
        }
    }
}
