//! Lookups: which sources are asked, how often, and the result if none has the content.

use std::sync::Arc;
use std::time::Duration;

use dockless_access::Principal;
use dockless_fetch::conformance::faulty::{FaultySource, SourceFault};
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::private::PrivateSource;
use dockless_local::Error;
use dockless_oci::{Digest, Reference};
use dockless_runtime::Clock as _;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::fixture::{
    app, as_user, check_nothing_is_left, faulty, get_blob, machine, memory, offers, tagged,
};
use crate::tests::fixture::{Machine, context};

fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}

/// The errors of pulling a manifest and a blob if two sources have these faults.
fn outcomes(first: SourceFault, second: SourceFault) -> (Error, Error) {
    let machine = machine(|runtime| {
        [faulty(runtime, "first", Bring::Foreign, first), faulty(runtime, "second", Bring::Foreign, second)]
    });
    let (_, blobs) = app();
    let manifest = machine.run(machine.registry.manifest(&context("app"), &tagged("1"))).unwrap_err();
    let head = machine.head(&context("app"), &tagged("1")).unwrap_err();
    assert_eq!(std::mem::discriminant(&manifest), std::mem::discriminant(&head), "HEAD and GET agree");
    let blob = machine.run(get_blob(&machine.registry, &context("app"), &blobs[1].0)).unwrap_err();
    let size = machine.run(machine.registry.resolver().blob_size(&context("app"), &blobs[1].0));
    if [first, second].iter().all(|fault| has_wrong_size(*fault)) {
        assert_eq!(size, Err(Error::BlobUnknown), "a client that asks before a push must send the blob");
    }
    check_nothing_is_left(&machine);
    (manifest, blob)
}

/// Whether a source with this fault does not return a size.
fn has_wrong_size(fault: SourceFault) -> bool {
    matches!(
        fault,
        SourceFault::Absent
            | SourceFault::Denied
            | SourceFault::Unreachable
            | SourceFault::Refused
            | SourceFault::Silence
            | SourceFault::Damaged
    )
}

#[test]
fn content_is_unknown_if_one_source_does_not_have_it() {
    let others = [SourceFault::Absent, SourceFault::Denied, SourceFault::Unreachable, SourceFault::Refused];
    for other in
        others.into_iter().chain([SourceFault::WrongBytes, SourceFault::Silence, SourceFault::Damaged])
    {
        assert_eq!(
            outcomes(SourceFault::Absent, other),
            (Error::ManifestUnknown, Error::BlobUnknown),
            "{other:?}"
        );
        assert_eq!(
            outcomes(other, SourceFault::Absent),
            (Error::ManifestUnknown, Error::BlobUnknown),
            "{other:?}"
        );
    }
}

#[test]
fn if_no_source_answers_the_error_names_all_problems() {
    for (fault, why) in [
        (SourceFault::Unreachable, "connection refused"),
        (SourceFault::Silence, "no answer in time"),
        (SourceFault::Refused, "it does not fit"),
        (SourceFault::Damaged, "a file is missing"),
        (SourceFault::WrongBytes, "sha256:"),
        (SourceFault::Short, "sha256:"),
        (SourceFault::Long, "sha256:"),
        (SourceFault::Stall, "sha256:"),
        (SourceFault::Break, "sha256:"),
    ] {
        let (manifest, blob) = outcomes(fault, SourceFault::Unreachable);
        for error in [&manifest, &blob] {
            let Error::Unavailable(message) = error else { panic!("{fault:?}: {error:?}") };
            assert!(message.contains("second: connection refused"), "{message}");
            assert!(message.contains("first: "), "{message}");
        }
        assert!(manifest.to_string().contains(why), "{fault:?}: {manifest}");
    }
    let (manifest, blob) = outcomes(SourceFault::Denied, SourceFault::Denied);
    for error in [manifest, blob] {
        let Error::Denied(message) = error else { panic!("{error:?}") };
        assert!(message.contains("first: 401") && message.contains("second: 401"), "{message}");
    }
    assert!(matches!(outcomes(SourceFault::Denied, SourceFault::Unreachable).0, Error::Unavailable(_)));
}

/// A machine with one source whose absences are cached for `holds`.
fn forgetful(holds: Duration) -> (Machine, Arc<MemorySource>) {
    bringing(Bring::InPlace, holds)
}

fn bringing(bring: Bring, holds: Duration) -> (Machine, Arc<MemorySource>) {
    let mut source = None;
    let machine = machine(|runtime| {
        let made = MemorySource::with_absence(runtime.clone(), "peer", bring, Vec::new(), holds);
        source = Some(made.clone());
        [made]
    });
    (machine, source.unwrap())
}

#[test]
fn an_absence_is_cached_for_the_time_of_its_source() {
    let (machine, source) = forgetful(seconds(60));
    let pull = || machine.run(machine.registry.manifest(&context("app"), &tagged("1")));
    assert_eq!(pull(), Err(Error::ManifestUnknown));
    source.offer(offers());
    machine.simulation.run_for(seconds(59));
    assert_eq!(pull(), Err(Error::ManifestUnknown));
    assert_eq!(source.calls(), 1, "it was asked once");
    machine.simulation.run_for(seconds(1));
    assert_eq!(pull().unwrap().digest, app().0);
    source.offer(Vec::new());
    assert_eq!(pull(), Err(Error::ManifestUnknown), "existing content is requested each time");
}

#[test]
fn absences_of_engines_are_not_cached() {
    let (machine, source) = forgetful(Duration::ZERO);
    for number in 1..5 {
        source.offer(Vec::new());
        let pull = || machine.run(machine.registry.manifest(&context("app"), &tagged("1")));
        assert_eq!(pull(), Err(Error::ManifestUnknown));
        source.offer(offers());
        assert!(pull().is_ok());
        assert_eq!(source.calls(), 2 * number);
    }
}

#[test]
fn concurrent_requests_share_one_lookup() {
    let (machine, source) = bringing(Bring::Foreign, Duration::ZERO);
    source.offer(offers());
    source.slow_down(seconds(5));
    let (manifest, blobs) = app();
    let registry = &machine.registry;
    let app = context("app");
    let reference = Reference::Digest(manifest);
    machine.run(async {
        let manifests = (0..20).map(|_| registry.manifest(&app, &reference));
        let all = (0..20).map(|_| get_blob(registry, &app, &blobs[1].0));
        let (manifests, all) = futures_util::future::join(join_all(manifests), join_all(all)).await;
        assert!(manifests.into_iter().all(|manifest| manifest.is_ok()));
        assert!(all.into_iter().all(|bytes| bytes.as_ref() == Ok(&blobs[1].1)));
    });
    assert_eq!((source.calls(), source.at_once_max()), (2, 1));
    let other = as_user("app", "alice");
    machine.run(async {
        let one = registry.manifest(&app, &reference);
        let two = registry.manifest(&other, &reference);
        let (one, two) = futures_util::future::join(one, two).await;
        assert_eq!(one, two);
    });
    assert_eq!(source.calls(), 3, "a public source is asked once for all users");
}

#[test]
fn a_lookup_without_callers_is_cancelled() {
    let (machine, source) = forgetful(Duration::ZERO);
    source.offer(offers());
    source.slow_down(seconds(5));
    let registry = &machine.registry;
    let reference = Reference::Digest(app().0);
    let app = context("app");
    machine.run(async {
        let mut one = registry.manifest(&app, &reference).boxed();
        let mut two = registry.manifest(&app, &reference).boxed();
        assert!((&mut one).now_or_never().is_none() && (&mut two).now_or_never().is_none());
        assert_eq!(source.under_way(), 1);
        drop(one);
        assert_eq!(source.under_way(), 1, "another caller is waiting");
        drop(two);
        assert_eq!(source.under_way(), 0);
        assert!(registry.manifest(&app, &reference).await.is_ok());
    });
    assert_eq!(source.calls(), 2);
}

#[test]
fn a_denied_user_does_not_affect_others() {
    for says_so in [true, false] {
        let owner = Principal::User("owner".into());
        let machine = machine(|runtime| {
            let source = memory(runtime, "private", Bring::InPlace);
            source.slow_down(seconds(5));
            [PrivateSource::new(source, owner.clone(), says_so)]
        });
        let registry = &machine.registry;
        let own = as_user("app", "owner");
        let others = context("app");
        let reference = Reference::Digest(app().0);
        machine.run(async {
            // The other user asks first, so the owner finds a running lookup.
            let refused = registry.manifest(&others, &reference);
            let given = registry.manifest(&own, &reference);
            let (refused, given) = futures_util::future::join(refused, given).await;
            assert!(matches!(refused, Err(Error::Denied(_))), "{refused:?}");
            assert_eq!(given.unwrap().digest, app().0);
        });
    }
}

#[test]
fn another_source_is_asked_if_one_is_slower_than_usual() {
    let mut slow = None;
    let machine = machine(|runtime| {
        let first = memory(runtime, "first", Bring::InPlace);
        slow = Some(first.clone());
        [first, memory(runtime, "second", Bring::InPlace)]
    });
    let slow = slow.unwrap();
    let clock = machine.simulation.clock();
    let pull = || {
        let began = clock.monotonic();
        machine.run(machine.registry.manifest(&context("app"), &tagged("1"))).unwrap();
        clock.monotonic() - began
    };
    for _ in 0..20 {
        assert_eq!(pull(), Duration::ZERO);
    }
    assert_eq!(machine.registry.pulls()[0].from.as_ref(), "first");
    slow.slow_down(seconds(60));
    assert_eq!(pull(), Duration::from_millis(20), "the source usually answers immediately");
    assert_eq!(machine.registry.pulls()[0].from.as_ref(), "second");
    assert_eq!(slow.under_way(), 0, "the slower request must be cancelled");
}

#[test]
fn sources_are_asked_by_kind_and_in_configured_order() {
    let machine = machine(|runtime| {
        [
            memory(runtime, "peer", Bring::Foreign),
            memory(runtime, "engine one", Bring::InPlace),
            memory(runtime, "engine two", Bring::InPlace),
        ]
    });
    machine.run(machine.registry.manifest(&context("app"), &tagged("1"))).unwrap();
    let sources = machine.run(machine.registry.sources());
    let labels: Vec<&str> = sources.iter().map(|report| report.traits.label.as_str()).collect();
    assert_eq!(labels, ["peer", "engine one", "engine two"]);
    assert_eq!(machine.registry.pulls()[0].from.as_ref(), "engine one");
}

#[test]
fn an_unreachable_source_is_paused_until_it_returns() {
    let fault = Arc::new(std::sync::Mutex::new(SourceFault::Silence));
    let machine = machine(|runtime| {
        let fault = fault.clone();
        [FaultySource::new(memory(runtime, "peer", Bring::Foreign), runtime.clone(), move || {
            *fault.lock().unwrap()
        })]
    });
    let clock = machine.simulation.clock();
    let pull = || {
        let began = clock.monotonic();
        let pulled = machine.run(machine.registry.manifest(&context("app"), &tagged("1")));
        (pulled.map(|manifest| manifest.digest), clock.monotonic() - began)
    };
    for _ in 0..3 {
        assert_eq!(pull().1, seconds(30));
    }
    let (refused, took) = pull();
    assert_eq!(took, Duration::ZERO, "no request waits for a paused source");
    assert!(refused.unwrap_err().to_string().contains("peer: no answer in time (retrying"), "why");
    let report = machine.run(machine.registry.sources()).remove(0);
    assert!(report.rests && report.failures == 3, "{report:?}");
    assert_eq!(report.last_problem.as_deref(), Some("no answer in time"));
    assert_eq!(report.status.problem.as_deref(), Some("it did not report its status within 10s"));
    machine.simulation.run_for(seconds(20));
    machine.run(async {
        let registry = &machine.registry;
        let app = context("app");
        let one = tagged("1");
        let two = tagged("empty");
        let mut probe = registry.manifest(&app, &one).boxed();
        assert!((&mut probe).now_or_never().is_none(), "one request probes the source");
        let other = registry.manifest(&app, &two).now_or_never();
        assert!(matches!(other, Some(Err(Error::Unavailable(_)))), "the others do not wait");
        drop(probe);
        *fault.lock().unwrap() = SourceFault::None;
        assert!(registry.manifest(&app, &two).await.is_ok(), "a cancelled probe does not block later ones");
    });
    assert_eq!(pull(), (Ok(app().0), Duration::ZERO));
    let report = machine.run(machine.registry.sources()).remove(0);
    assert_eq!(
        (report.rests, report.failures, report.last_problem, report.status.problem),
        (false, 0, None, None)
    );
    assert_eq!(report.answers_within, Some(Duration::ZERO));
}

#[test]
fn answers_of_sources_are_counted() {
    let machine = machine(|runtime| {
        [
            faulty(runtime, "faulty", Bring::Foreign, SourceFault::WrongBytes),
            memory(runtime, "peer", Bring::Foreign),
        ]
    });
    machine.run(machine.registry.manifest(&context("app"), &tagged("1"))).unwrap();
    machine.run(machine.registry.manifest(&context("app"), &tagged("none"))).unwrap_err();
    let digest = Digest::sha256(b"none");
    machine.run(machine.registry.blob(&context("app"), &digest)).unwrap_err();
    for (line, expected) in [
        ("dockless_source_answers_total{source=\"faulty\",answer=\"damaged\"}", 1),
        ("dockless_source_answers_total{source=\"faulty\",answer=\"no\"}", 2),
        ("dockless_source_answers_total{source=\"peer\",answer=\"yes\"}", 1),
        ("dockless_source_answers_total{source=\"peer\",answer=\"no\"}", 2),
        ("dockless_pulls_total{source=\"peer\"}", 1),
        ("dockless_pulls_total{source=\"faulty\"}", 0),
        ("dockless_pulls_total{source=\"store\"}", 0),
    ] {
        assert_eq!(machine.metric(&format!("{line} ")), expected, "{line}");
    }
}
