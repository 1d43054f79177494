//! The settings in force: those of the node's file together with those of the ledger.

use std::path::Path;
use std::sync::Arc;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_config::shared::rows::{self, Rows};
use dockless_meta::{LedgerError, RowKind, View};
use dockless_registry::Source;
use dockless_registry::access::{AccessRules, Rule};

use super::loaded::{Loaded, Loader, Part, Provider};
use super::marks::Marks;

/// What the settings in force depend on in the ledger.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Stored {
    pub(super) rows: Rows,
    pub(super) has_users: bool,
    pub(super) marks: Marks,
}

impl Stored {
    /// Changes whenever [`Stored::read`] may give something else.
    pub(super) fn revision(view: &View) -> Result<u64, LedgerError> {
        let [settings, orders] = rows::KINDS;
        view.revision(&[settings, orders, RowKind::User, RowKind::MemberProtection])
    }

    pub(super) fn read(view: &View) -> Result<Self, LedgerError> {
        Ok(Self {
            rows: Rows::read(view)?,
            has_users: !view.accounts(RowKind::User.prefix(), None, 1)?.is_empty(),
            marks: Marks::read(view)?,
        })
    }
}

/// The file and the ledger, combined.
#[derive(Clone)]
pub(super) struct InForce {
    pub(super) file: Arc<Loaded>,
    pub(super) shared: Arc<Loaded>,
    pub(super) settings: Settings,
    provider: Option<Provider>,
    /// Why the combined settings are invalid as a whole. They were then restricted.
    pub(super) mistake: Option<String>,
    /// The upstreams that this node does not use, because it has pushed images below their names.
    pub(super) left_out: Vec<String>,
    /// Whether the configuration of this node or of another member has had access rules.
    pub(super) file_had_rules: bool,
}

impl InForce {
    /// Blocks.
    pub(super) fn new(
        loader: &Loader,
        file: Arc<Loaded>,
        shared: Arc<Loaded>,
        previous: Option<&Self>,
    ) -> Self {
        let mut settings = file.settings.combined_with(&shared.settings);
        let mut mistake = settings.check().err().map(|error| error.to_string());
        if let Err(error) = AccessRules::new(settings.rules(), settings.access()) {
            mistake = Some(error.to_string());
        }
        settings.restrict_until_valid();
        let left_out = previous.map(|previous| previous.left_out.clone()).unwrap_or_default();
        let file_had_rules = previous.is_some_and(|previous| previous.file_had_rules);
        let previous = previous.map(|previous| previous.provider.as_slice()).unwrap_or_default();
        let openid = if file.settings.openid.issuer.is_some() { &file.openid } else { &shared.openid };
        let provider = openid.as_ref().map(|openid| loader.provider(&settings.openid, openid, previous));
        let provider = provider.and_then(|made| made.map_err(|failure| mistake = Some(failure.message)).ok());
        Self { file, shared, settings, provider, mistake, left_out, file_had_rules }
    }

    /// Fails with the mistake, if there is one.
    pub(super) fn valid(self) -> Result<Self, Failure> {
        match self.mistake {
            Some(mistake) => Err(Failure::usage(mistake)),
            None => Ok(self),
        }
    }

    /// Whether there were access rules, and none is left.
    pub(super) fn has_lost_rules(&self) -> bool {
        self.settings.access.rules.is_empty() && (self.file_had_rules || self.shared.has_lost_rules)
    }

    pub(super) fn access_rules(&self) -> AccessRules {
        if !self.settings.has_logins() {
            return AccessRules::open();
        }
        let issuers = own_first(&self.file.issuers, &self.shared.issuers, |issuer| &issuer.name);
        let rules = if self.has_lost_rules() { vec![Rule::for_nobody()] } else { self.settings.rules() };
        let rules = AccessRules::new(rules, self.settings.access());
        let rules = rules.expect("each rule was validated, and their number is limited");
        rules
            .with_issuers(issuers)
            .with_ldap(self.file.ldap.as_ref().or(self.shared.ldap.as_ref()).map(|ldap| ldap.made.clone()))
            .with_provider(self.provider.as_ref().map(|provider| provider.made.clone()))
    }

    /// The settings of the registry whose data is in `data`, without the keys for decryption.
    pub(super) fn registry(&self, data: &Path) -> dockless_registry::Settings {
        let retention = |settings: &Settings| settings.registry(data).storage.retention;
        let mut registry = self.settings.registry(data);
        registry.storage.shared_retention = retention(&self.shared.settings);
        registry.storage.contested_retention = self.shared.contested.iter().map(retention).collect();
        registry.policy = self.file.policy.iter().chain(&self.shared.policy).cloned().collect();
        registry
    }

    pub(super) fn upstreams(&self) -> Vec<Arc<dyn Source>> {
        let [file, shared] = [&self.file, &self.shared].map(|loaded| {
            let mut parts = loaded.upstreams.clone();
            parts.retain(|part| !self.is_left_out(part.entry.address.0.name()));
            parts
        });
        own_first(&file, &shared, |upstream| upstream.address.0.name())
    }

    pub(super) fn is_left_out(&self, upstream: &str) -> bool {
        self.left_out.iter().any(|name| name == upstream)
    }

    /// The upstreams that need no login. The names of other ones' repositories must not be told to others.
    pub(super) fn public_upstreams(&self) -> Vec<String> {
        self.settings
            .upstream
            .iter()
            .filter_map(|upstream| upstream.public_name())
            .filter(|name| !self.is_left_out(name))
            .map(str::to_owned)
            .collect()
    }

    pub(super) fn rules(&self) -> Vec<Arc<dockless_sync::Rule>> {
        own_first(&self.file.rules, &self.shared.rules, |rule| &rule.name)
    }

    pub(super) fn webhooks(&self) -> Vec<Arc<dockless_webhooks::Settings>> {
        own_first(&self.file.webhooks, &self.shared.webhooks, |webhook| webhook.url.reveal())
    }
}

/// The parts of the file, and those of the ledger that have other names.
fn own_first<E, T: Clone>(file: &[Part<E, T>], shared: &[Part<E, T>], name: impl Fn(&E) -> &str) -> Vec<T> {
    let mut all: Vec<_> = file.iter().collect();
    for part in shared {
        if !all.iter().any(|known| name(&known.entry) == name(&part.entry)) {
            all.push(part);
        }
    }
    all.into_iter().map(|part| part.made.clone()).collect()
}
