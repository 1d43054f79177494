//! The `[openid]` section: the provider at which users log in.

use std::path::PathBuf;

use dockless_runtime::disk::Disk;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::secret::{Secret, renewable};
use super::settings::Settings;
use super::units::PeriodOrNever;
use super::{ConfigError, FileOrText};

/// A provider of OpenID Connect, such as Keycloak, Dex or Entra ID.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OpenId {
    /// The address of the provider, such as `https://login.example.org/realms/team`. It must allow
    /// `/login/openid/callback` on this node as a redirect URI.
    pub issuer: Option<String>,
    /// Earlier values of `openid.issuer`, after the provider has moved. Its users keep their accounts. Never list another
    /// provider: its subjects are other people.
    pub(crate) former_issuers: Vec<String>,
    /// The client id of this registry at the provider.
    pub(crate) client_id: String,
    /// The secret that the provider gave for `openid.client_id`.
    pub(crate) client_secret: Option<Secret>,
    /// A file with the value of `openid.client_secret`.
    pub(crate) client_secret_file: Option<PathBuf>,
    /// The claim with the user name. Without this claim, a new account is named after `email` or `name`.
    pub(crate) name_claim: String,
    /// The domains of your users' addresses, such as `example.org`. Only an address in one of them stands for the name
    /// before its `@`. If set, a first login needs a verified address or a user name in one of them.
    pub domains: Vec<String>,
    /// The claim with the user's groups. Dots select nested claims, as in `realm_access.roles`.
    pub(crate) groups_claim: String,
    /// Scopes to request besides `openid profile email`. Dex and Okta send the groups only with the scope `groups`.
    pub(crate) scopes: Vec<String>,
    /// If set, only members of these groups and of `openid.administrator_groups` can log in at the provider.
    pub(crate) allowed_groups: Vec<String>,
    /// The members of these groups are administrators.
    pub(crate) administrator_groups: Vec<String>,
    /// How long a login at the provider confirms a user and the groups. After that, the user's tokens, robots and
    /// password pause until the next login there. `never` means no limit.
    pub(crate) groups_valid_for: PeriodOrNever,
    /// The name of the provider on the login button.
    pub label: String,
    /// Whether every user of the provider gets an account at the first login. If off, an administrator adds users
    /// with `dockless user add NAME --openid`.
    pub(crate) create_users: bool,
    /// A PEM file with the certificate of the provider or of its authority, in addition to the system's root
    /// certificates.
    pub ca: Option<FileOrText>,
}

impl Default for OpenId {
    fn default() -> Self {
        Self {
            issuer: None,
            former_issuers: Vec::new(),
            domains: Vec::new(),
            groups_claim: "groups".to_owned(),
            scopes: Vec::new(),
            allowed_groups: Vec::new(),
            administrator_groups: Vec::new(),
            groups_valid_for: PeriodOrNever(dockless_registry::access::GroupRules::default().valid_for),
            client_id: "dockless".to_owned(),
            client_secret: None,
            client_secret_file: None,
            name_claim: "preferred_username".to_owned(),
            label: "OpenID Connect".to_owned(),
            create_users: false,
            ca: None,
        }
    }
}

impl OpenId {
    /// Validates the `[openid]` section.
    pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
        let contradiction = |text: &str| Err(ConfigError::Contradiction(text.to_owned()));
        if settings.openid.issuer.is_some() && !settings.access.accounts {
            return contradiction(
                "`openid.issuer` is set but `access.accounts` is not, so nobody would have an account",
            );
        }
        if settings.openid.client_secret.is_some() && settings.openid.client_secret_file.is_some() {
            return contradiction(
                "`openid.client_secret` and `openid.client_secret_file` are both set; one is enough",
            );
        }
        let OpenId { issuer, allowed_groups, administrator_groups, groups_valid_for, .. } = &settings.openid;
        if issuer.is_none() && !(allowed_groups.is_empty() && administrator_groups.is_empty()) {
            return contradiction("`openid` names groups but no `openid.issuer`, so nobody would be in them");
        }
        if groups_valid_for.0.is_some_and(|period| period.is_zero()) {
            return contradiction(
                "`openid.groups_valid_for` is 0; write a length of time such as `30d`, or `never`",
            );
        }
        let is_domain = |text: &str| {
            text.split('.').all(|label| {
                !label.is_empty() && label.chars().all(|one| one.is_alphanumeric() || one == '-')
            })
        };
        if let Some(wrong) = settings.openid.domains.iter().find(|domain| !is_domain(domain)) {
            return contradiction(&format!(
                "`openid.domains` has `{wrong}`; write what follows the `@`, such as `example.org`"
            ));
        }
        if let Some(wrong) = settings.openid.former_issuers.iter().find(|issuer| !issuer.contains("://")) {
            return contradiction(&format!(
                "`openid.former_issuers` has `{wrong}`; write the whole address, with `https://`"
            ));
        }
        Ok(())
    }
}

impl Settings {
    /// The settings of the provider, if there is one.
    ///
    /// # Errors
    /// A file that they name cannot be read.
    pub fn identity_provider(
        &self,
        disk: &dyn Disk,
    ) -> Result<Option<dockless_registry::access::openid::Settings>, ConfigError> {
        let OpenId { issuer, client_id, client_secret, client_secret_file, name_claim, label, ca, .. } =
            &self.openid;
        let Some(issuer) = issuer.clone() else { return Ok(None) };
        let client_secret = renewable(disk, client_secret.as_ref(), client_secret_file.as_deref())?;
        Ok(Some(dockless_registry::access::openid::Settings {
            issuer,
            client_id: client_id.clone(),
            client_secret,
            name_claim: name_claim.clone(),
            domains: self.openid.domains.clone(),
            groups_claim: self.openid.groups_claim.clone(),
            scopes: self.openid.scopes.clone(),
            label: label.clone(),
            ca: ca.as_ref().map(|ca| ca.read(disk)).transpose()?,
        }))
    }
}
