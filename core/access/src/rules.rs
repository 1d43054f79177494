//! The part of access control that can be replaced while the node runs.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;

use crate::error::OpenError;
use crate::ldap::Ldap;
use crate::openid::IdentityProvider;
use crate::policy::{Action, Policy, Rule};
use crate::private_caches::PrivateCaches;
use crate::rows::groups::GroupRules;
use crate::rows::record::User;
use crate::settings::Settings;
use crate::workload::WorkloadIssuer;

/// The rules in force, shared by the parts of [`Access`](crate::Access).
pub(crate) type CurrentRules = Arc<ArcSwap<AccessRules>>;

/// Says whether logins are required, who can log in, and what the configuration allows. See
/// [`Access::replace`](crate::Access::replace).
#[derive(Clone)]
pub struct AccessRules {
    /// Whether logins are required. If not, access control is off.
    pub(crate) required: bool,
    pub(crate) settings: Settings,
    /// The rules for the users of the password file.
    pub(crate) policy: Arc<Policy>,
    /// The rules for all other callers. Unlike `policy`, it allows nothing if no rules are configured.
    pub(crate) account_policy: Arc<Policy>,
    /// Whether a rule lets callers without credentials push or delete.
    pub(crate) has_anonymous_writes: bool,
    pub(crate) issuers: Vec<Arc<WorkloadIssuer>>,
    pub(crate) provider: Option<Arc<dyn IdentityProvider>>,
    pub(crate) ldap: Option<Arc<Ldap>>,
}

impl AccessRules {
    /// Creates rules that require logins. If `rules` is empty, every user of the password file may do everything.
    pub fn new(rules: Vec<Rule>, settings: Settings) -> Result<Self, OpenError> {
        let has_rules = !rules.is_empty();
        let account_policy = Arc::new(Policy::new(rules)?);
        let policy = if has_rules { account_policy.clone() } else { Arc::new(Policy::authenticated()) };
        let has_anonymous_writes =
            [Action::Push, Action::Delete].into_iter().any(|action| policy.allows_somewhere(None, action));
        Ok(Self { required: true, settings, policy, account_policy, has_anonymous_writes, ..Self::open() })
    }

    /// Everybody may do everything, and credentials are ignored.
    pub fn open() -> Self {
        // `required: false` is what allows everything. The policy stays empty, so that a request that began under the
        // earlier rules gains no permissions.
        let policy = Arc::new(Policy::of_rules(Vec::new()));
        Self {
            required: false,
            settings: Settings::default(),
            account_policy: policy.clone(),
            policy,
            has_anonymous_writes: false,
            issuers: Vec::new(),
            provider: None,
            ldap: None,
        }
    }

    /// Keeps wildcards from publishing what `caches` calls private.
    #[must_use]
    pub fn with_private_caches(self, caches: Weak<dyn PrivateCaches>) -> Self {
        let account_policy = Arc::new(self.account_policy.with_caches(caches.clone()));
        let policy = if Arc::ptr_eq(&self.policy, &self.account_policy) {
            account_policy.clone()
        } else {
            Arc::new(self.policy.with_caches(caches))
        };
        Self { policy, account_policy, ..self }
    }

    /// Lets users log in at a provider as well. Their accounts are made at the first login, if the settings allow that.
    #[must_use]
    pub fn with_provider(self, provider: Option<Arc<dyn IdentityProvider>>) -> Self {
        Self { provider, ..self }
    }

    /// Lets the users of an LDAP directory log in. Has no effect unless the settings enable accounts.
    #[must_use]
    pub fn with_ldap(self, ldap: Option<Arc<Ldap>>) -> Self {
        Self { ldap: if self.settings.accounts { ldap } else { None }, ..self }
    }

    /// The group rules that apply to a user. The LDAP directory and the OpenID provider each have their own.
    pub(crate) fn group_rules(&self, user: &User) -> &GroupRules {
        match &self.ldap {
            Some(ldap) if user.ldap_subject().is_some() => &ldap.settings.groups,
            _ => &self.settings.groups,
        }
    }

    /// Lets workloads, such as CI jobs, log in to robot accounts with the tokens of these issuers.
    #[must_use]
    pub fn with_issuers(self, issuers: Vec<Arc<WorkloadIssuer>>) -> Self {
        Self { issuers, ..self }
    }

    pub(crate) fn issuer_names(&self) -> Vec<String> {
        self.issuers.iter().map(|issuer| issuer.settings.name.clone()).collect()
    }
}
