//! Settings with their keys read and their clients created: those of the node's file, or those of the ledger.

use std::sync::{Arc, OnceLock};

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_config::issuer::Issuer;
use dockless_config::ldap::Ldap;
use dockless_config::openid::OpenId;
use dockless_config::replication::Replication;
use dockless_config::shared::rows::Usable;
use dockless_config::upstream::Upstream;
use dockless_config::webhook::Webhook;
use dockless_registry::access::openid::OpenIdProvider;
use dockless_registry::access::{IdentityProvider, WorkloadIssuer, ldap};
use dockless_registry::{PolicyRule, Source};
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_sync::Rule;
use dockless_upstream::{RemoteRegistry, UpstreamMetrics, UpstreamRegistry};

/// What was made of one entry. It is kept, with its caches and connections, while the entry and its files stay the same.
#[derive(Clone)]
pub(super) struct Part<E, T> {
    pub(super) entry: E,
    files: Vec<Option<Vec<u8>>>,
    pub(super) made: T,
}

impl<E: Clone + PartialEq, T: Clone> Part<E, T> {
    fn reuse_or(
        previous: &[Self],
        entry: &E,
        files: Vec<Option<Vec<u8>>>,
        make: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<Self, Failure> {
        match previous.iter().find(|part| part.entry == *entry && part.files == files) {
            Some(part) => Ok(part.clone()),
            None => Ok(Self { entry: entry.clone(), files, made: make()? }),
        }
    }
}

/// The settings of the file or of the ledger, ready to be used.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) settings: Settings,
    pub(super) issuers: Vec<Part<Issuer, Arc<WorkloadIssuer>>>,
    pub(super) policy: Vec<Arc<PolicyRule>>,
    pub(super) upstreams: Vec<Part<Upstream, Arc<dyn Source>>>,
    pub(super) webhooks: Vec<Part<Webhook, Arc<dockless_webhooks::Settings>>>,
    pub(super) rules: Vec<RulePart>,
    /// Its `ca` and secret. The provider is made of the combined settings.
    pub(super) openid: Option<dockless_registry::access::openid::Settings>,
    pub(super) ldap: Option<Part<Ldap, Arc<ldap::Ldap>>>,
    /// See [`Usable::contested`].
    pub(super) contested: Vec<Settings>,
    /// See [`Usable::has_lost_rules`].
    pub(super) has_lost_rules: bool,
    /// Why entries were left out.
    pub(super) problems: Vec<String>,
}

type RulePart = Part<Replication, Arc<Rule>>;

/// The identity provider, with the settings from which it was made.
pub(super) type Provider = Part<OpenId, Arc<dyn IdentityProvider>>;

/// Loads settings. Nothing is contacted yet. Its methods block.
pub(super) struct Loader {
    runtime: Runtime,
    metrics: Arc<MetricRegistry>,
    /// Registered with the first upstream.
    upstream_metrics: OnceLock<UpstreamMetrics>,
    pub(super) via: String,
    public_url: Option<String>,
}

impl Loader {
    pub(super) fn new(runtime: Runtime, metrics: Arc<MetricRegistry>, via: String, file: &Settings) -> Self {
        Self {
            runtime,
            metrics,
            upstream_metrics: OnceLock::new(),
            via,
            public_url: file.http.public_url.clone(),
        }
    }

    /// Loads settings in which everything must be valid.
    pub(super) fn all(&self, settings: Settings, list: usize, previous: &Loaded) -> Result<Loaded, Failure> {
        let policy =
            settings.trust.rules(&*self.runtime.disk)?.into_iter().map(|rule| PolicyRule { list, ..rule });
        let (loaded, failures) = self.load(settings, policy.collect(), previous);
        failures.into_iter().next().map_or(Ok(loaded), Err)
    }

    /// Loads what can be used of the rows of the ledger.
    pub(super) fn usable(&self, usable: Usable, previous: &Loaded) -> Loaded {
        let Usable { settings, refusals, contested, has_lost_rules, mut problems } = usable;
        let mut policy = settings.trust.merged_rules(&*self.runtime.disk);
        if policy.iter().any(|rule| rule.list != 1 || rule.unreadable.is_some())
            && let Err(error) = settings.trust.rules(&*self.runtime.disk)
        {
            problems.push(format!("in the ledger, {error}"));
        }
        let lists = policy.last().map_or(1, |rule| rule.list) + 1..;
        policy.extend(refusals.into_iter().zip(lists).map(|(rule, list)| PolicyRule { list, ..rule }));
        for list in &contested {
            let earlier = policy.last().map_or(0, |rule| rule.list);
            let rules = list.trust.merged_rules(&*self.runtime.disk).into_iter();
            policy.extend(rules.map(|rule| PolicyRule { list: earlier + rule.list, ..rule }));
        }
        let (loaded, failures) = self.load(settings, policy, previous);
        problems.extend(
            failures
                .iter()
                .map(|failure| format!("a setting in the ledger is left out: {}", failure.message)),
        );
        Loaded { contested, has_lost_rules, problems, ..loaded }
    }

    fn load(
        &self,
        settings: Settings,
        mut policy: Vec<PolicyRule>,
        previous: &Loaded,
    ) -> (Loaded, Vec<Failure>) {
        let last_list = policy.last().map_or(1, |rule| rule.list);
        policy.extend(settings.organisation.policy(&*self.runtime.disk, last_list));
        let mut failures = Vec::new();
        let issuers = settings.access.issuers.iter().map(|issuer| self.issuer(issuer, previous));
        let issuers = valid(issuers, &mut failures);
        // An agent has its own, which stay until it restarts.
        let upstreams = settings.upstream.iter().filter(|_| !settings.agent.is_on());
        let upstreams = valid(upstreams.map(|upstream| self.upstream(upstream, previous)), &mut failures);
        let webhooks =
            valid(settings.webhook.iter().map(|webhook| self.webhook(webhook, previous)), &mut failures);
        let mut rules = Vec::new();
        for rule in &settings.replication {
            match self.rule(rule, previous, &rules) {
                Ok(rule) => rules.push(rule),
                Err(failure) => failures.push(failure),
            }
        }
        let openid = settings.identity_provider(&*self.runtime.disk).map_err(Failure::from).transpose();
        let openid = valid(openid.into_iter(), &mut failures).pop();
        let ldap = settings.ldap.is_on().then(|| self.ldap(&settings.ldap, previous));
        let ldap = valid(ldap.into_iter(), &mut failures).pop();
        let policy =
            policy.into_iter().map(|rule| Arc::new(PolicyRule { id: self.rule_id(), ..rule })).collect();
        (
            Loaded {
                settings,
                issuers,
                policy,
                upstreams,
                webhooks,
                rules,
                openid,
                ldap,
                contested: Vec::new(),
                has_lost_rules: false,
                problems: Vec::new(),
            },
            failures,
        )
    }

    fn rule_id(&self) -> u64 {
        let mut bytes = [0; 8];
        self.runtime.entropy.fill(&mut bytes);
        u64::from_le_bytes(bytes) | 1
    }

    fn issuer(
        &self,
        issuer: &Issuer,
        previous: &Loaded,
    ) -> Result<Part<Issuer, Arc<WorkloadIssuer>>, Failure> {
        let settings = issuer.settings(&*self.runtime.disk)?;
        Part::reuse_or(&previous.issuers, issuer, vec![settings.ca.clone()], || {
            let made = WorkloadIssuer::new(&self.runtime, settings).map(Arc::new);
            made.map_err(|error| Failure::usage(format!("`{}` of `access.issuers`: {error}", issuer.name)))
        })
    }

    fn ldap(&self, section: &Ldap, previous: &Loaded) -> Result<Part<Ldap, Arc<ldap::Ldap>>, Failure> {
        let settings = section.settings(&*self.runtime.disk)?;
        Part::reuse_or(previous.ldap.as_slice(), section, vec![settings.ca.clone()], || {
            let made = ldap::Ldap::new(self.runtime.clone(), settings);
            made.map(Arc::new).map_err(|error| Failure::usage(error.to_string()))
        })
    }

    fn upstream(
        &self,
        upstream: &Upstream,
        previous: &Loaded,
    ) -> Result<Part<Upstream, Arc<dyn Source>>, Failure> {
        let settings = upstream.settings(&*self.runtime.disk)?;
        let (certificate, key) =
            settings.identity.clone().map(|identity| (identity.certificate, identity.key)).unzip();
        Part::reuse_or(&previous.upstreams, upstream, vec![settings.ca.clone(), certificate, key], || {
            let metrics = self.upstream_metrics.get_or_init(|| UpstreamMetrics::new(&self.metrics));
            let settings = dockless_upstream::Settings { via: Some(self.via.clone()), ..settings };
            let name = upstream.address.0.name();
            let made = UpstreamRegistry::new(self.runtime.clone(), settings, metrics);
            let made =
                made.map_err(|error| Failure::usage(format!("cannot use the upstream `{name}`: {error}")))?;
            Ok(made as Arc<dyn Source>)
        })
    }

    /// Rules for one registry share their client, and so their login and pace. `others` are those before this one.
    fn rule(&self, rule: &Replication, previous: &Loaded, others: &[RulePart]) -> Result<RulePart, Failure> {
        let settings = rule.client(&*self.runtime.disk, &self.via)?;
        let (certificate, key) =
            settings.identity.clone().map(|identity| (identity.certificate, identity.key)).unzip();
        let files = vec![settings.ca.clone(), certificate, key];
        Part::reuse_or(&previous.rules, rule, files.clone(), || {
            let mut known = others.iter().chain(&previous.rules);
            let remote = match known.find(|other| other.files == files && other.entry.has_same_client(rule)) {
                Some(other) => other.made.remote.clone(),
                None => Arc::new(RemoteRegistry::new(self.runtime.clone(), settings).map_err(|error| {
                    Failure::usage(format!("the rule `{}` of `replication`: {error}", rule.name))
                })?),
            };
            Ok(Arc::new(rule.rule(remote)?))
        })
    }

    fn webhook(
        &self,
        webhook: &Webhook,
        previous: &Loaded,
    ) -> Result<Part<Webhook, Arc<dockless_webhooks::Settings>>, Failure> {
        let settings = webhook.settings(&*self.runtime.disk, self.public_url.clone())?;
        Part::reuse_or(&previous.webhooks, webhook, vec![settings.ca.clone()], || {
            settings.client().map_err(|error| Failure::usage(format!("`webhook`: {error}")))?;
            Ok(Arc::new(settings))
        })
    }

    /// The provider for the combined section `openid`. `settings` are those of the file or ledger that names it.
    pub(super) fn provider(
        &self,
        openid: &OpenId,
        settings: &dockless_registry::access::openid::Settings,
        previous: &[Provider],
    ) -> Result<Provider, Failure> {
        Part::reuse_or(previous, openid, vec![settings.ca.clone()], || {
            let settings = dockless_registry::access::openid::Settings {
                domains: openid.domains.clone(),
                ..settings.clone()
            };
            let made = OpenIdProvider::new(self.runtime.clone(), settings);
            let made = made.map_err(|error| Failure::usage(format!("cannot use `openid`: {error}")))?;
            Ok(Arc::new(made) as Arc<dyn IdentityProvider>)
        })
    }
}

/// The parts that could be made.
fn valid<T>(parts: impl Iterator<Item = Result<T, Failure>>, failures: &mut Vec<Failure>) -> Vec<T> {
    parts.filter_map(|part| part.map_err(|failure| failures.push(failure)).ok()).collect()
}
