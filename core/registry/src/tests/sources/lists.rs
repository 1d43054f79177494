//! Lists that merge the content of the registry and its sources.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Principal;
use dockless_fetch::Source;
use dockless_fetch::conformance::faulty::SourceFault;
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::offer::Offer;
use dockless_fetch::conformance::private::PrivateSource;
use dockless_local::{Error, Page};
use dockless_runtime::Clock as _;
use dockless_runtime::simulation::{Random, Simulation};

use super::fixture::{as_user, faulty, machine, memory, tagged};
use crate::access::{Action, Pattern};
use crate::tests::fixture::{Machine, context, image_of};
use crate::{Caller, Rule, Settings};

/// All items in pages of `n` items. Checks each page.
fn walk<T: ToString>(n: usize, page: impl Fn(Option<&str>) -> Page<T>) -> Vec<String> {
    let mut all = Vec::new();
    let mut last = None::<String>;
    loop {
        let page = page(last.as_deref());
        assert!(page.items.len() <= n);
        all.extend(page.items.iter().map(ToString::to_string));
        match page.next {
            Some(next) => last = Some(next),
            None => return all,
        }
    }
}

#[test]
fn lists_of_all_sources_are_merged_in_byte_order() {
    for seed in 0..30 {
        let mut random = Random::new(seed);
        let mut some = |count: usize| -> BTreeSet<String> {
            let alphabet = ["a", "b", "a-b", "a.b", "ab", "0", "z", "a/b", "m", "m/n", "team", "team/x"];
            (0..random.below(count + 1)).map(|_| (*random.pick(&alphabet)).to_owned()).collect()
        };
        let [here, one, two] = [some(8), some(8), some(8)];
        let simulation = Simulation::new(seed);
        let source = |label: &str, names: &BTreeSet<String>| -> Arc<dyn Source> {
            let mut offers: Vec<Offer> = names.iter().map(|name| Offer::new(name).image("x", &[])).collect();
            // Also use the names as tags.
            let tags = names.iter().map(|name| name.replace('/', "_"));
            offers.push(tags.fold(Offer::new("tags"), |offer, tag| offer.image(&tag, &[])));
            MemorySource::new(simulation.runtime(), label, Bring::InPlace, offers)
        };
        let sources = vec![source("one", &one), source("two", &two)];
        let machine = Machine::with_sources(simulation, Settings::default(), sources);
        for name in &here {
            machine.put(name, "v1", &image_of("x")).unwrap();
            machine.put("tags", &name.replace('/', "_"), &image_of("x")).unwrap();
        }
        let union: BTreeSet<String> = here.iter().chain(&one).chain(&two).cloned().collect();
        let tags: BTreeSet<String> = union.iter().map(|name| name.replace('/', "_")).collect();
        let repositories: BTreeSet<String> = union.into_iter().chain(["tags".to_owned()]).collect();
        let registry = &machine.registry;
        for n in [1, 2, 3, 5, 1_000] {
            let listed = walk(n, |last| {
                machine.run(registry.contents().tag_page(&context("tags"), Some(n), last)).unwrap()
            });
            assert_eq!(listed, tags.iter().cloned().collect::<Vec<_>>(), "seed {seed}, {n}");
            let caller = Caller::anonymous();
            let listed = walk(n, |last| {
                machine
                    .run(registry.stored().search(
                        &caller,
                        &dockless_contents::SearchTerms::default(),
                        Some(n),
                        last,
                    ))
                    .unwrap()
            });
            assert_eq!(listed, repositories.iter().cloned().collect::<Vec<_>>(), "seed {seed}, {n}");
        }
        assert_eq!(
            machine.run(registry.contents().tag_page(&context("tags"), Some(0), None)),
            Ok(Page::default())
        );
    }
}

#[test]
fn the_catalog_contains_only_visible_repositories_of_sources() {
    let machine = machine(|runtime| [memory(runtime, "engine", Bring::InPlace)]);
    machine.put("team/own", "v1", &image_of("x")).unwrap();
    let rule = Rule {
        users: vec!["*".into()],
        repositories: vec![Pattern::parse("team/**").unwrap()],
        actions: vec![Action::Catalog],
    };
    let caller = Caller::with_rules(Some("alice"), vec![rule]);
    let listed = walk(1, |last| {
        machine
            .run(machine.registry.stored().search(
                &caller,
                &dockless_contents::SearchTerms::default(),
                Some(1),
                last,
            ))
            .unwrap()
    });
    assert_eq!(listed, ["team/own", "team/tool"]);
    let blind = Caller::with_rules(Some("bob"), Vec::new());
    assert!(matches!(
        machine.run(machine.registry.stored().search(
            &blind,
            &dockless_contents::SearchTerms::default(),
            None,
            None
        )),
        Err(Error::Denied(_))
    ));
}

#[test]
fn a_source_that_fails_does_not_fail_a_list() {
    for fault in [SourceFault::Unreachable, SourceFault::Silence, SourceFault::Denied, SourceFault::Damaged] {
        let machine = machine(|runtime| {
            [faulty(runtime, "failing", Bring::InPlace, fault), memory(runtime, "engine", Bring::InPlace)]
        });
        machine.put("app", "own", &image_of("x")).unwrap();
        let clock = machine.simulation.clock();
        let began = clock.monotonic();
        assert_eq!(machine.tags("app"), ["1", "empty", "own"], "{fault:?}");
        let page = machine
            .run(machine.registry.stored().search(
                &Caller::anonymous(),
                &dockless_contents::SearchTerms::default(),
                None,
                None,
            ))
            .unwrap();
        assert_eq!(page.items.iter().map(|name| name.as_str()).collect::<Vec<_>>(), ["app", "team/tool"]);
        assert!(
            clock.monotonic() - began <= Duration::from_secs(10),
            "{fault:?}: the time for a list is limited"
        );
    }
}

#[test]
fn lists_do_not_wait_repeatedly_for_a_hanging_source() {
    let mut slow = None;
    let machine = machine(|runtime| {
        let made = memory(runtime, "engine", Bring::InPlace);
        slow = Some(made.clone());
        [made]
    });
    let slow = slow.unwrap();
    slow.slow_down(Duration::from_secs(6));
    machine.put("app", "own", &image_of("x")).unwrap();
    let clock = machine.simulation.clock();
    let list = || {
        let began = clock.monotonic();
        (machine.tags("app").len(), (clock.monotonic() - began).as_secs())
    };
    assert_eq!([list(), list(), list()], [(1, 5); 3]);
    assert_eq!([list(), list()], [(1, 0); 2]);
    let pulled = machine.run(machine.registry.manifest(&context("app"), &tagged("1")));
    assert!(pulled.is_ok(), "the source is still used for pulls");
    slow.slow_down(Duration::ZERO);
    machine.simulation.run_for(Duration::from_secs(20));
    assert_eq!(list(), (3, 0), "the source is used for lists again later");
}

#[test]
fn an_unknown_repository_needs_an_answer_of_a_source() {
    let tags = |faults: [SourceFault; 2]| {
        let machine = machine(|runtime| {
            [
                faulty(runtime, "one", Bring::InPlace, faults[0]),
                faulty(runtime, "two", Bring::InPlace, faults[1]),
            ]
        });
        machine.run(machine.registry.contents().tag_page(&context("nowhere"), None, None)).unwrap_err()
    };
    assert_eq!(tags([SourceFault::None, SourceFault::None]), Error::NameUnknown);
    assert_eq!(tags([SourceFault::Unreachable, SourceFault::None]), Error::NameUnknown);
    let unanswered = tags([SourceFault::Unreachable, SourceFault::Damaged]);
    assert!(matches!(&unanswered, Error::Unavailable(why) if why.contains("one: ") && why.contains("two: ")));
    assert!(matches!(tags([SourceFault::Denied, SourceFault::Denied]), Error::Denied(_)));
}

#[test]
fn private_tags_are_listed_only_for_permitted_users() {
    let owner = Principal::User("owner".into());
    let machine =
        machine(|runtime| [PrivateSource::new(memory(runtime, "private", Bring::InPlace), owner, true)]);
    machine.put("app", "own", &image_of("x")).unwrap();
    let tags = |asked| {
        let page = machine.run(machine.registry.contents().tag_page(&asked, None, None)).unwrap();
        page.items.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(tags(context("app")), ["own"]);
    assert_eq!(tags(as_user("app", "owner")), ["1", "empty", "own"]);
}
