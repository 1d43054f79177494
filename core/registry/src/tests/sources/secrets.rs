//! Answers of a source for one user are not returned to others.

use std::time::Duration;

use dockless_access::Principal;
use dockless_fetch::conformance::memory::{Bring, MemorySource};
use dockless_fetch::conformance::private::PrivateSource;
use dockless_local::Error;

use super::fixture::{app, as_user, get_blob, machine, offers, tagged};

#[test]
fn absence_for_one_user_does_not_affect_another() {
    for bring in [Bring::InPlace, Bring::Foreign] {
        let machine = machine(|runtime| {
            let absence_holds = Duration::from_secs(60);
            let source =
                MemorySource::with_absence(runtime.clone(), "hidden", bring, offers(), absence_holds);
            source.slow_down(Duration::from_secs(1));
            [PrivateSource::hidden(source, Principal::User("owner".into()))]
        });
        let registry = &machine.registry;
        let own = as_user("app", "owner");
        let other = as_user("app", "other");
        let reference = tagged("1");
        let blobs = app().1;
        machine.run(async {
            for _ in 0..2 {
                let hidden = registry.manifest(&other, &reference);
                let shown = registry.manifest(&own, &reference);
                let (hidden, shown) = futures_util::future::join(hidden, shown).await;
                assert_eq!((hidden, shown.is_ok()), (Err(Error::ManifestUnknown), true));
                for (digest, bytes) in &blobs {
                    let hidden = get_blob(registry, &other, digest);
                    let shown = get_blob(registry, &own, digest);
                    let (hidden, shown) = futures_util::future::join(hidden, shown).await;
                    assert_eq!((hidden, shown.as_ref()), (Err(Error::BlobUnknown), Ok(bytes)));
                }
            }
        });
    }
}
