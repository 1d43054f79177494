//! Checks that plans can draw a request to every route that changes something.

use std::collections::BTreeMap;

use crate::plan::{Action, Kind, Logins, Plan, Step};
use crate::run::{Run, simulate};

/// The tests of access compare this list with the code.
const ROUTES: &str = include_str!("../tests/access/routes.txt");

/// The beginnings of the paths that plans leave out. They need a kernel, an engine, a second store or a guest.
const LEFT_OUT: [&str; 5] = [
    "/api/v1/volumes/",
    "/api/v1/running",
    "/api/v1/prefetch/",
    "/api/v1/storage/move",
    "/api/v1/swarm/guest",
];

/// The parts of `METHOD TARGET` without the query. A repository has two.
fn parts(request: &str) -> Vec<String> {
    let path =
        request.split('?').next().unwrap().replace("{repository}", "{}/{}").replace("/admin/", "/api/");
    path.split([' ', '/']).map(str::to_owned).collect()
}

fn is_for(route: &str, request: &str) -> bool {
    let (route, request) = (parts(route), parts(request));
    let matches = |(wanted, sent): (&String, &String)| {
        wanted == sent || (!sent.is_empty() && (wanted == "none" || wanted.starts_with('{')))
    };
    route.len() == request.len() && route.iter().zip(&request).all(matches)
}

/// One action of each kind that users and operators request.
fn drawn_requests() -> Vec<Action> {
    let kind = |action: &Action| {
        let text = format!("{action:?}");
        let words = text.split(|letter: char| !letter.is_alphabetic());
        words.filter(|word| word.starts_with(char::is_uppercase) || *word == "true").collect::<String>()
    };
    let drawn = (0..1_000).flat_map(|seed| Plan::draw(seed).steps).map(|step| step.1);
    let requests = drawn.filter(|action| {
        matches!(action, Action::Change(_) | Action::Collect | Action::BackUp | Action::Undo(_, None))
    });
    let kinds: BTreeMap<_, _> = requests.map(|action| (kind(&action), action)).collect();
    kinds.into_values().collect()
}

#[test]
fn every_changing_route_has_a_generator() {
    let is_meant = |plan: &Plan| plan.setup.kind == Kind::Swarm && plan.setup.logins == Logins::Always;
    let mut plan = (1..).map(Plan::draw).find(is_meant).unwrap();
    (plan.setup.members, plan.setup.has_cache, plan.setup.has_faults) = (1, false, false);
    (plan.setup.copies, plan.setup.acknowledge) = (1, 1);
    plan.steps.clear();
    let sent = simulate(plan.seed, async move |simulation| {
        let mut run = Run::begin(simulation, &plan).await.unwrap();
        // A lone member looks for others at first.
        run.step(Step(0, Action::Wait { seconds: 40 })).await.unwrap();
        run.group.host(0).requests.take();
        for action in drawn_requests() {
            run.step(Step(0, action)).await.unwrap();
        }
        run.group.host(0).requests.take()
    });
    let routes = ROUTES.lines().filter_map(|line| line.split(" | ").nth(2)).filter(|route| {
        let (method, path) = route.split_once(' ').unwrap();
        let is_covered = ["/v2/", "/api/v1/"].iter().any(|start| path.starts_with(start));
        is_covered
            && !["GET", "HEAD"].contains(&method)
            && !LEFT_OUT.iter().any(|start| path.starts_with(start))
    });
    let (reached, missing): (Vec<_>, Vec<_>) =
        routes.partition(|route| sent.iter().any(|request| is_for(route, request)));
    assert!(!reached.is_empty() && missing.is_empty(), "add a `Change` and its generator for {missing:#?}");
}
