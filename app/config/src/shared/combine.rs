//! Joins the settings in a node's file with those in the ledger. `docs/guides/settings.md` has the table of the rules.

use dockless_registry::access::RULES_MAX;

use crate::Settings;
use crate::openid::OpenId;

impl Settings {
    /// These settings, with the keys of the registry taken from `other`.
    pub fn with_rules_of(&self, other: &Self) -> Self {
        let (mut own, other) = (self.clone(), other.clone());
        own.access.accounts = other.access.accounts;
        own.access.open = other.access.open;
        own.access.administrators = other.access.administrators;
        own.access.rules = other.access.rules;
        own.access.issuers = other.access.issuers;
        own.access.token_lifetime = other.access.token_lifetime;
        own.access.refresh_lifetime = other.access.refresh_lifetime;
        own.tags.immutable = other.tags.immutable;
        own.gc.retention = other.gc.retention;
        own.storage.quotas = other.storage.quotas;
        Self {
            openid: other.openid,
            ldap: other.ldap,
            trust: other.trust,
            upstream: other.upstream,
            sync: other.sync,
            replication: other.replication,
            webhook: other.webhook,
            stated: other.stated,
            ..own
        }
    }

    /// Whether clients must log in.
    pub fn has_logins(&self) -> bool {
        // An agent has no users, so that nothing but its own checks admits a client.
        self.access.htpasswd.is_some()
            || self.access.accounts
            || self.access.token.realm.is_some()
            || self.agent.is_on()
    }

    /// Whether the node is told to join a swarm or cluster.
    pub fn has_join_token(&self) -> bool {
        let (swarm, cluster) = (&self.swarm, &self.cluster);
        swarm.token.is_some()
            || swarm.token_file.is_some()
            || cluster.token.is_some()
            || cluster.token_file.is_some()
    }

    /// The settings of this file together with those in the ledger. Retention rules and trust policies stay those of the
    /// file, because the registry applies both lists by themselves.
    pub fn combined_with(&self, shared: &Self) -> Self {
        let mut all = self.clone();
        let (access, other) = (&mut all.access, &shared.access);
        access.accounts |= other.accounts;
        add_new(&mut access.administrators, &other.administrators, PartialEq::eq);
        add_new(&mut access.rules, &other.rules, PartialEq::eq);
        add_new(&mut access.issuers, &other.issuers, |one, other| one.name == other.name);
        let default = Self::default().access.token_lifetime;
        let lifetimes = [access.token_lifetime, other.token_lifetime].into_iter();
        access.token_lifetime = lifetimes.filter(|lifetime| *lifetime != default).min().unwrap_or(default);
        access.refresh_lifetime = access.refresh_lifetime.into_iter().chain(other.refresh_lifetime).min();
        all.openid = self.openid.combined_with(&shared.openid);
        if !self.ldap.is_on() {
            all.ldap = shared.ldap.clone();
        }
        add_new(&mut all.tags.immutable, &shared.tags.immutable, PartialEq::eq);
        add_new(&mut all.storage.quotas, &shared.storage.quotas, PartialEq::eq);
        all.trust.signature_api |= shared.trust.signature_api;
        add_new(&mut all.upstream, &shared.upstream, |one, other| {
            one.address.0.name() == other.address.0.name()
        });
        add_new(&mut all.sync, &shared.sync, PartialEq::eq);
        add_new(&mut all.replication, &shared.replication, |one, other| one.name == other.name);
        add_new(&mut all.webhook, &shared.webhook, |one, other| one.url == other.url);
        all.organisation.clone_from(&shared.organisation);
        all.access.open &= !all.has_logins();
        all
    }

    /// Makes combined settings usable that are invalid as a whole, by allowing less.
    pub fn restrict_until_valid(&mut self) {
        let is_for_users = !self.access.rules.is_empty()
            || !self.access.issuers.is_empty()
            || self.openid.issuer.is_some()
            || self.ldap.is_on();
        self.access.accounts |= is_for_users && !self.has_logins();
        self.access.rules.truncate(RULES_MAX);
    }
}

impl OpenId {
    fn combined_with(&self, shared: &Self) -> Self {
        if self.issuer.is_none() && shared.issuer.is_some() {
            return shared.clone();
        }
        let mut own = self.clone();
        if self.issuer == shared.issuer {
            narrow(&mut own.allowed_groups, &shared.allowed_groups);
            narrow(&mut own.domains, &shared.domains);
            own.create_users &= shared.create_users;
        }
        own
    }
}

/// Lets `own` admit only what both admit. An empty list admits everything.
fn narrow(own: &mut Vec<String>, other: &[String]) {
    if own.is_empty() {
        own.extend_from_slice(other);
    } else if !other.is_empty() {
        own.retain(|name| other.contains(name));
        if own.is_empty() {
            own.push("none.invalid".to_owned());
        }
    }
}

/// Appends those of `more` that `list` does not have.
fn add_new<T: Clone>(list: &mut Vec<T>, more: &[T], is_same: impl Fn(&T, &T) -> bool) {
    for entry in more {
        if !list.iter().any(|known| is_same(known, entry)) {
            list.push(entry.clone());
        }
    }
}
