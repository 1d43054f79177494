//! Runs one query against one LDAP server, over a connection that is opened for that query alone.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_runtime::timeout;
use ldap3::{LdapConnAsync, LdapConnSettings, LdapResult, Scope, SearchEntry, SearchOptions};
use reqwest::Url;

use super::error::{ServerError, SettingsError};
use super::groups::Memberships;
use super::person::{self, Address, Person};
use super::{Found, Ldap, Query, Settings, can_be_sent, filter};
use crate::openid::is_on_this_machine;

/// The time limit for connecting with TLS. Short enough that a client still gets a response if two servers are down.
const CONNECT_MAX: Duration = Duration::from_secs(4);

/// The time limit for the requests of one query. Active Directory takes seconds for nested groups.
const ANSWER_MAX: Duration = Duration::from_secs(8);

/// Maximum number of groups per person: as many as fit into a Windows access token.
const GROUPS_MAX: usize = 1_015;
/// The number of group names in one search. Their groups stay well below the 500 entries that OpenLDAP sends by default.
const NAMES_PER_SEARCH: usize = 100;

/// Result codes (RFC 4511, appendix A).
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;

/// The result codes with which servers refuse a person's bind. Any other error code is a failure of the server.
///
/// The entry is locked (19, 53), no longer exists (32) or has no password (48); the password is wrong (49); or rights
/// are missing (50).
const REFUSALS: [u32; 6] = [19, NO_SUCH_OBJECT, 48, 49, 50, 53];

/// The address of a server.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) url: String,
    starts_tls: bool,
}

impl Server {
    /// Parses an address. `ldap://` uses `StartTLS`, unless the server is on this machine and no CA is configured.
    pub(super) fn parse(address: &str, has_ca: bool) -> Result<Self, SettingsError> {
        let url = Url::parse(address).map_err(|_| SettingsError::Address)?;
        let has_only_host_and_port = url.host_str().is_some_and(|host| !host.is_empty())
            && matches!(url.path(), "" | "/")
            && !address.contains(['@', '?', '#']);
        if !has_only_host_and_port || !matches!(url.scheme(), "ldap" | "ldaps") {
            return Err(SettingsError::Address);
        }
        let starts_tls = url.scheme() == "ldap" && (has_ca || !is_on_this_machine(&url));
        Ok(Self { url: url.into(), starts_tls })
    }

    pub(super) async fn ask(&self, ldap: &Ldap, query: Query<'_>) -> Result<Found, ServerError> {
        let Ldap { runtime, settings, tls, .. } = ldap;
        let options = LdapConnSettings::new().set_config(tls.clone()).set_starttls(self.starts_tls);
        let connected =
            timeout(&*runtime.clock, CONNECT_MAX, LdapConnAsync::with_settings(options, &self.url));
        let connected = connected.await.map_err(|_| ServerError::Timeout(CONNECT_MAX))?;
        let (driver, client) = connected.map_err(|error| ServerError::Connect(Box::new(error)))?;
        let has_entry = AtomicBool::new(false);
        let mut connection = Connection { client, settings, has_entry: &has_entry };
        let exchange = async {
            if let Some((dn, password)) = &settings.login {
                let result = connection.client.simple_bind(dn, &password.current(runtime).await).await?;
                if result.rc != SUCCESS {
                    return Err(ServerError::OwnLogin(Box::new(result)));
                }
            }
            let found = connection.answer(query, runtime.clock.unix_ms()).await?;
            // Ignore errors: the unbind is only a courtesy, because servers log connections that end without one.
            let _ = connection.client.unbind().await;
            Ok::<_, ServerError>(found)
        };
        // The driver does the connection's I/O, so it must be polled while `exchange` runs.
        let drive = async {
            // Ignore the driver's result: when the connection ends, the running request fails and reports that.
            let _ = driver.drive().await;
            pending::<Result<Found, ServerError>>().await
        };
        let both = futures_util::future::select(Box::pin(exchange), Box::pin(drive));
        let ended = timeout(&*runtime.clock, ANSWER_MAX, both).await;
        let Ok(ended) = ended else {
            if has_entry.load(Ordering::Relaxed) {
                return Err(ServerError::SlowPerson(ANSWER_MAX));
            }
            return Err(ServerError::Timeout(ANSWER_MAX));
        };
        let (answer, _unfinished) = ended.factor_first();
        answer
    }
}

struct Connection<'a> {
    client: ldap3::Ldap,
    settings: &'a Settings,
    /// Set once the person's entry is found. A timeout after that concerns this person, not the whole server.
    has_entry: &'a AtomicBool,
}

impl Connection<'_> {
    async fn answer(&mut self, query: Query<'_>, now_ms: u64) -> Result<Found, ServerError> {
        let Some(entry) = self.entry(query).await? else { return Ok(Found::Nobody) };
        self.has_entry.store(true, Ordering::Relaxed);
        if person::is_disabled(&entry, now_ms) {
            return Ok(Found::Nobody);
        }
        let attribute = &self.settings.name_attribute;
        let names = person::texts(&entry, attribute);
        // An entry can have several names. Where any one of them will do, use the first in sort order.
        let Some(smallest_name) = names.iter().min() else {
            return Err(ServerError::HiddenName { dn: entry.dn.clone(), attribute: attribute.clone() });
        };
        // Require the exact name, apart from case. Servers also ignore other differences, such as blanks. Logins are
        // throttled by name, so each such spelling would give an attacker more password guesses.
        let name = match query {
            Query::Login { name, .. } | Query::Name(name) => {
                names.iter().find(|stored| stored.to_lowercase() == name.to_lowercase())
            }
            Query::Subject(_) => Some(smallest_name),
        };
        let Some(name) = name else { return Ok(Found::Nobody) };
        // Read the groups before binding as the person, who may not be allowed to read them.
        let groups = self.groups(&entry.dn, smallest_name).await?;
        if let Query::Login { password, .. } = query
            && !self.has_password(&entry.dn, password).await?
        {
            return Ok(Found::WrongPassword);
        }
        Ok(Found::Person(Box::new(Person::new(&entry, name.clone(), groups))))
    }

    /// The entry that matches a query, if exactly one does.
    async fn entry(&mut self, query: Query<'_>) -> Result<Option<SearchEntry>, ServerError> {
        let settings = self.settings;
        let below_base = |attribute: &str, value: &[u8]| {
            (settings.user_base.as_str(), Scope::Subtree, filter::people(settings, attribute, value))
        };
        let (base, scope, filter) = match query {
            Query::Login { name, .. } | Query::Name(name) => {
                below_base(&settings.name_attribute, name.as_bytes())
            }
            Query::Subject(subject) => match Address::of(subject) {
                Some(Address::Id { attribute, value }) => below_base(attribute, &value),
                Some(Address::Dn(dn)) => (dn, Scope::Base, filter::anybody(settings).to_owned()),
                None => return Ok(None),
            },
        };
        let attributes = person::attributes(&settings.name_attribute);
        // Ask for two entries, which is enough to detect an ambiguous name or id.
        let (mut entries, result) = self.search(base, scope, &filter, attributes, 2).await?;
        if let [one, other, ..] = entries.as_slice() {
            tracing::warn!(
                one = one.dn,
                other = other.dn,
                "two entries of the LDAP directory have the same name or id; neither can log in"
            );
            return Ok(None);
        }
        // `NO_SUCH_OBJECT` means a missing person only if the search was for the person's own DN. A missing
        // `ldap.user_base` is an error, because the base may merely be hidden from the node.
        match result {
            Some(result) if result.rc != SUCCESS && (result.rc, scope) != (NO_SUCH_OBJECT, Scope::Base) => {
                Err(ServerError::Search { base: base.to_owned(), result: Box::new(result) })
            }
            _ => Ok(entries.pop()),
        }
    }

    async fn groups(&mut self, dn: &str, user: &str) -> Result<Memberships, ServerError> {
        let Settings { group_base, group_filter, .. } = self.settings;
        let filter = filter::groups(group_filter, dn, user);
        let (entries, result) =
            self.search(group_base, Scope::Subtree, &filter, vec!["cn".to_owned()], GROUPS_MAX).await?;
        match result {
            Some(result) if result.rc == SUCCESS => {}
            Some(result) if result.rc != SIZE_LIMIT_EXCEEDED => {
                return Err(ServerError::Search { base: group_base.clone(), result: Box::new(result) });
            }
            // A size limit was reached. Continue with the partial list, which is safe because groups only grant
            // permissions.
            _ => tracing::warn!(
                dn,
                count = entries.len(),
                "a user has too many LDAP groups, and gets only the first; narrow `ldap.group_base`"
            ),
        }
        let mut memberships = Memberships::of(&entries, GROUPS_MAX);
        let names = Vec::from_iter(memberships.names.iter().cloned());
        for asked in names.chunks(NAMES_PER_SEARCH) {
            let filter = filter::namesakes(asked);
            let (found, result) =
                self.search(group_base, Scope::Subtree, &filter, vec!["cn".to_owned()], GROUPS_MAX).await?;
            match result {
                Some(result) if result.rc == SUCCESS => memberships.exclude_namesakes(asked, Some(&found)),
                Some(result) if result.rc != SIZE_LIMIT_EXCEEDED => {
                    return Err(ServerError::Search { base: group_base.clone(), result: Box::new(result) });
                }
                _ => memberships.exclude_namesakes(asked, None),
            }
        }
        Ok(memberships)
    }

    async fn has_password(&mut self, dn: &str, password: &str) -> Result<bool, ServerError> {
        if dn.is_empty() || !can_be_sent(password) {
            return Ok(false);
        }
        match self.client.simple_bind(dn, password).await? {
            result if result.rc == SUCCESS => Ok(true),
            result if REFUSALS.contains(&result.rc) => Ok(false),
            result => Err(ServerError::Bind(Box::new(result))),
        }
    }

    /// Returns at most `count_max` entries, and the LDAP result, which is `None` if the server sent more entries.
    /// Referrals are not followed.
    async fn search(
        &mut self,
        base: &str,
        scope: Scope,
        filter: &str,
        attributes: Vec<String>,
        count_max: usize,
    ) -> Result<(Vec<SearchEntry>, Option<LdapResult>), ServerError> {
        let options = SearchOptions::new().sizelimit(i32::try_from(count_max).unwrap_or(i32::MAX));
        let client = self.client.with_search_options(options);
        let mut stream = client.streaming_search(base, scope, filter, attributes).await?;
        let mut entries = Vec::new();
        while let Some(entry) = stream.next().await? {
            if entry.is_ref() || entry.is_intermediate() {
                continue;
            }
            if entries.len() == count_max {
                return Ok((entries, None));
            }
            entries.push(SearchEntry::construct(entry));
        }
        Ok((entries, Some(stream.finish().await)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_reached_without_tls() {
        for (address, has_ca, starts_tls) in [
            ("ldap://dc.example.org", false, true),
            ("ldap://127.0.0.1.example.org:389/", false, true),
            ("ldap://127.0.0.1:389", false, false),
            ("ldap://localhost", true, true),
            ("ldaps://dc.example.org", true, false),
        ] {
            assert_eq!(Server::parse(address, has_ca).unwrap().starts_tls, starts_tls, "{address}");
        }
        for address in ["dc.example.org", "dc:389", "ldap://", "ldapi://a", "ldap://a/dc=b", "ldap://u:p@a"] {
            assert!(Server::parse(address, false).is_err(), "{address}");
        }
    }
}
