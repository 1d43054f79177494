//! The settings of certificates that are ordered by ACME.

use dockless_runtime::Disk;
use dockless_tls::ExternalAccount;

use super::secret::read_text;
use super::{ConfigError, Settings};

/// The most names. Each has its own orders.
const DOMAINS_MAX: usize = 100;

impl Settings {
    /// Validates `tls.domains` and `tls.acme_*`.
    pub(super) fn check_acme(&self) -> Result<(), ConfigError> {
        let tls = &self.tls;
        let refuse = |text: String| Err(ConfigError::Contradiction(text));
        if tls.domains.is_empty() {
            return Ok(());
        }
        if tls.domains.len() > DOMAINS_MAX {
            return refuse(format!("`tls.domains` has more than {DOMAINS_MAX} names"));
        }
        let is_valid =
            |name: &str| dockless_tls::is_dns_name(name) && name.contains('.') && !name.contains(['*', '_']);
        if let Some(name) = tls.domains.iter().find(|name| !is_valid(name)) {
            return refuse(format!(
                "`{name}` in `tls.domains` (`--domain`) is not a full host name such as `registry.example.org`; write it \
                 without scheme, port and wildcard"
            ));
        }
        let url = tls.acme_directory().parse::<http::Uri>();
        if !url.is_ok_and(|url| url.scheme_str() == Some("https")) {
            return refuse("`tls.acme_directory` must be a URL that begins with `https://`".to_owned());
        }
        if let Some(contact) = tls.acme_contact.as_deref().filter(|contact| !is_email_address(contact)) {
            return refuse(format!(
                "`{contact}` in `tls.acme_contact` is not one email address such as `admin@example.org`"
            ));
        }
        if tls.acme_eab_key.is_some() && tls.acme_eab_key_file.is_some() {
            return refuse(
                "`tls.acme_eab_key` and `tls.acme_eab_key_file` are both set; one is enough".to_owned(),
            );
        }
        if tls.acme_eab_id.is_some() != (tls.acme_eab_key.is_some() || tls.acme_eab_key_file.is_some()) {
            return refuse(
                "an external account binding needs both `tls.acme_eab_id` and `tls.acme_eab_key`".to_owned(),
            );
        }
        let conflicts = [
            (tls.certificate.is_some(), "`tls.certificate` is set too; remove one of them"),
            (
                self.http.plain_http,
                "`http.plain_http` turns TLS off; behind a proxy, let the proxy get the certificate",
            ),
            (self.agent.is_on(), "this node is an agent or a guest; give the name to the servers"),
        ];
        match conflicts.iter().find(|(applies, _)| *applies) {
            Some((_, conflict)) => refuse(format!("`tls.domains` (`--domain`) is set, but {conflict}")),
            None => Ok(()),
        }
    }
}

/// RFC 8555 allows one address in a `mailto` URL, and no parameters.
fn is_email_address(text: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_graphic() && !",:;<>?".contains(letter);
    text.split_once('@').is_some_and(|(user, host)| {
        !user.is_empty() && user.chars().all(is_plain) && dockless_tls::is_dns_name(host)
    })
}

impl super::settings::Tls {
    /// The URL of the authority's directory.
    pub fn acme_directory(&self) -> &str {
        self.acme_directory.as_deref().unwrap_or(dockless_tls::LETS_ENCRYPT)
    }

    /// The binding in `tls.acme_eab_id`, and `tls.acme_eab_key` or its file.
    pub fn external_account(&self, disk: &dyn Disk) -> Result<Option<ExternalAccount>, ConfigError> {
        let (id, key) = match (&self.acme_eab_id, &self.acme_eab_key, &self.acme_eab_key_file) {
            (Some(id), Some(key), _) => (id, key.reveal().to_owned()),
            (Some(id), None, Some(path)) => (id, read_text(disk, path)?),
            _ => return Ok(None),
        };
        let invalid = "the key of `tls.acme_eab_id` is not in base64; copy it as the authority shows it";
        ExternalAccount::new(id, &key).map(Some).ok_or_else(|| ConfigError::Contradiction(invalid.to_owned()))
    }

    /// The content of `tls.acme_ca`.
    pub fn acme_ca(&self, disk: &dyn Disk) -> Result<Option<Vec<u8>>, ConfigError> {
        self.acme_ca.as_ref().map(|path| read_text(disk, path).map(String::into_bytes)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::is_email_address;

    #[test]
    fn a_contact_is_one_plain_address() {
        assert!(is_email_address("ops+registry@example.org"));
        for text in [
            "",
            "ops",
            "@example.org",
            "mailto:ops@example.org",
            "a@example.org,b@example.org",
            "Ops <a@b.org>",
        ] {
            assert!(!is_email_address(text), "{text}");
        }
    }
}
