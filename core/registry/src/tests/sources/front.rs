//! The conformance suite for sources: with sources in memory, and with registries that use them.

use std::sync::Arc;

use dockless_access::Principal;
use dockless_contents::{ClientInfo, Lookup, TagUse};
use dockless_fetch::conformance::faulty::SourceFault;
use dockless_fetch::conformance::memory::Bring;
use dockless_fetch::conformance::private::PrivateSource;
use dockless_fetch::conformance::{Subject, cases};
use dockless_fetch::{
    RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus, SourceTraits,
};
use dockless_local::{BlobBody, Error, Manifest};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Runtime, async_trait};
use dockless_store::Blob;

use super::fixture::{check_nothing_is_left, faulty, memory, offers};
use crate::tests::fixture::Machine;
use crate::{Action, Caller, InternalRegistry, Rule, Settings};

/// Makes a registry available as a source, with the same results as for its clients.
struct Front {
    registry: InternalRegistry,
    traits: SourceTraits,
}

impl Front {
    fn new(registry: InternalRegistry) -> Arc<Self> {
        let traits = SourceTraits {
            label: "front".to_owned(),
            kind: SourceKind::Upstream,
            absence_holds: std::time::Duration::ZERO,
            private: false,
        };
        Arc::new(Self { registry, traits })
    }
}

fn answer<T>(result: Result<T, Error>) -> Result<Option<T>, SourceError> {
    match result {
        Ok(content) => Ok(Some(content)),
        Err(Error::ManifestUnknown | Error::BlobUnknown | Error::NameUnknown) => Ok(None),
        Err(Error::Denied(why)) => Err(SourceError::Denied(why)),
        Err(error) => Err(SourceError::Unavailable(error.to_string())),
    }
}

fn caller(principal: &Principal) -> Caller {
    let everything = Rule {
        users: vec!["anonymous".into()],
        repositories: vec![crate::access::Pattern::parse("**").unwrap()],
        actions: Action::ALL.to_vec(),
    };
    match principal {
        Principal::Anonymous | Principal::Remote(None) => Caller::anonymous(),
        Principal::Owner => Caller::administrator(),
        Principal::User(name) | Principal::Remote(Some(name)) => {
            Caller::with_rules(Some(name), vec![everything])
        }
    }
}

#[async_trait]
impl Source for Front {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let head = answer(
            self.registry
                .owner_gate()
                .manifest_head(context, reference, TagUse::Pull, &ClientInfo::default())
                .await
                .and_then(Lookup::found),
        )?;
        let manifest = answer(self.registry.manifest(context, reference).await)?;
        assert_eq!(
            head.map(|(head, _)| head.digest),
            manifest.as_ref().map(|manifest| manifest.digest.clone())
        );
        Ok(manifest)
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(content) = answer(self.registry.blob(context, digest).await)? else { return Ok(None) };
        assert_eq!(self.registry.resolver().blob_size(context, digest).await, Ok(content.size));
        Ok(Some(SourceBlob::InPlace(match content.body {
            BlobBody::File(blob) => blob,
            BlobBody::Cached(bytes) => Blob::from(bytes),
        })))
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(answer(self.registry.contents().tag_page(context, None, None).await)?.map(|page| page.items))
    }

    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        let page = answer(
            self.registry
                .stored()
                .search(&caller(principal), &dockless_contents::SearchTerms::default(), None, None)
                .await,
        )?;
        Ok(page.map(|page| page.items).unwrap_or_default())
    }

    async fn status(&self) -> SourceStatus {
        let description = format!("a registry with {} sources", self.registry.sources().await.len());
        SourceStatus { description, images: None, problem: None, note: None }
    }
}

fn owner() -> Principal {
    Principal::User("owner".into())
}

/// Runs each case with a new source.
fn run_cases(what: &str, make: impl Fn(&Runtime) -> Subject) {
    for case in cases() {
        let simulation = Simulation::new(1);
        let subject = make(&simulation.runtime());
        eprintln_case(what, case.name);
        simulation.block_on((case.run)(subject));
    }
}

/// Runs each case with a registry that has these sources.
fn run_cases_behind(what: &str, private: bool, make: impl Fn(&Runtime) -> Vec<Arc<dyn Source>>) {
    for case in cases() {
        let simulation = Simulation::new(1);
        let sources = make(&simulation.runtime());
        let machine = Machine::with_sources(simulation, Settings::default(), sources);
        eprintln_case(what, case.name);
        machine.run((case.run)(subject(Front::new(machine.registry.clone()), private)));
        check_nothing_is_left(&machine);
    }
}

fn subject(source: Arc<dyn Source>, private: bool) -> Subject {
    let denied_user = private.then_some(Principal::Anonymous);
    Subject { source, offers: offers(), principal: owner(), denied_user }
}

/// Prints the name of the case, so that it is shown if the case panics.
#[expect(clippy::print_stderr, reason = "shown by the test harness of a test that fails")]
fn eprintln_case(what: &str, case: &str) {
    eprintln!("{what}: it {case}");
}

const BRINGS: [Bring; 3] = [Bring::InPlace, Bring::Foreign, Bring::ForeignWithoutSize];

#[test]
fn sources_in_memory_pass_the_cases() {
    for bring in BRINGS {
        run_cases(&format!("{bring:?}"), |runtime| subject(memory(runtime, "memory", bring), false));
        let private = |runtime: &Runtime| {
            subject(PrivateSource::new(memory(runtime, "memory", bring), owner(), true), true)
        };
        run_cases(&format!("private, {bring:?}"), private);
    }
}

#[test]
fn a_registry_serves_the_content_of_its_sources() {
    for bring in BRINGS {
        run_cases_behind(&format!("{bring:?}"), false, |runtime| vec![memory(runtime, "memory", bring)]);
    }
    run_cases_behind("both", false, |runtime| {
        vec![memory(runtime, "engine", Bring::InPlace), memory(runtime, "peer", Bring::Foreign)]
    });
    run_cases_behind("one repository each", false, |runtime| {
        let [first, second] =
            [memory(runtime, "engine", Bring::InPlace), memory(runtime, "peer", Bring::Foreign)];
        first.offer(vec![offers().remove(0)]);
        second.offer(vec![offers().remove(1)]);
        vec![first, second]
    });
}

#[test]
fn a_registry_keeps_private_content_of_a_source_private() {
    for bring in BRINGS {
        run_cases_behind(&format!("{bring:?}"), true, |runtime| {
            vec![PrivateSource::new(memory(runtime, "private", bring), owner(), true)]
        });
    }
}

#[test]
fn a_faulty_source_does_not_affect_others() {
    // Damage in place is only detected after the first bytes were sent, so the connection is closed.
    for fault in SourceFault::ALL.into_iter().filter(|fault| *fault != SourceFault::DamagedInPlace) {
        run_cases_behind(&format!("{fault:?}"), false, |runtime| {
            // Both have the same kind, so that the faulty one is asked first.
            vec![faulty(runtime, "faulty", Bring::Foreign, fault), memory(runtime, "honest", Bring::Foreign)]
        });
    }
}
