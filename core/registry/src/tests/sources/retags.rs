//! Tags that are moved during a request.

use std::time::Duration;

use dockless_fetch::conformance::memory::Bring;
use dockless_fetch::conformance::offer::Offer;
use futures_util::FutureExt as _;

use super::fixture::{layer, machine, memory, offers, tagged};
use crate::tests::fixture::context;

#[test]
fn a_pull_after_a_tag_was_moved_gets_the_new_image() {
    let mut source = None;
    let machine = machine(|runtime| {
        let made = memory(runtime, "engine", Bring::InPlace);
        source = Some(made.clone());
        [made]
    });
    let source = source.unwrap();
    let new = Offer::new("app").image("1", &[layer(7, 1_000)]);
    let digest_of = |offer: &Offer| offer.tags[&"1".parse().unwrap()].clone();
    let registry = &machine.registry;
    let app = context("app");
    let reference = tagged("1");
    machine.run(async {
        // The source decides at the end of the delay, so the first request may get the old or the new image.
        source.slow_down(Duration::from_secs(8));
        let mut first = registry.manifest(&app, &reference).boxed();
        assert!((&mut first).now_or_never().is_none());
        source.slow_down(Duration::ZERO);
        source.offer(vec![new.clone()]);
        let second = registry.manifest(&app, &reference).now_or_never();
        let second = second.expect("the second pull must not join the earlier lookup");
        assert_eq!(second.unwrap().digest, digest_of(&new));
        let head = registry
            .owner_gate()
            .manifest_head(
                &app,
                &reference,
                dockless_contents::TagUse::Pull,
                &dockless_contents::ClientInfo::default(),
            )
            .now_or_never();
        assert_eq!(head.unwrap().unwrap().found().unwrap().0.digest, digest_of(&new));
    });
    assert_ne!(digest_of(&new), digest_of(&offers()[0]));
}
