//! The keys that are settings of the registry, and which of their fields are secrets or files.

use toml::{Table, Value};

use super::short_hash;
use crate::insert;
use crate::secret::REDACTED;

/// A key of the configuration that can be in the ledger.
pub(super) struct SharedKey {
    pub(super) name: &'static str,
    /// Whether each entry has a row of its own.
    pub(super) is_list: bool,
    /// Whether its entries are rules, which may have a name and keep their ids when they are edited.
    pub(super) is_rule: bool,
    /// Whether only the first rule that matches a repository applies.
    pub(super) is_ordered: bool,
    /// The field that no two entries share, and from which a new one gets its id. Without one, the whole value does.
    pub(super) identified_by: Option<&'static str>,
    /// Fields that are never shown. `FIELD_file` may name a file with the value.
    pub(super) secrets: &'static [&'static str],
    /// Fields that decide who gets the secrets.
    pub(super) destination: &'static [&'static str],
    /// Fields with a file, or its text.
    pub(super) files: &'static [&'static str],
    /// Fields with a file that the node reads again and again, which only its own configuration can name.
    pub(super) local: &'static [&'static str],
}

const fn scalar(name: &'static str) -> SharedKey {
    SharedKey {
        name,
        is_list: false,
        is_rule: false,
        is_ordered: false,
        identified_by: None,
        secrets: &[],
        destination: &[],
        files: &[],
        local: &[],
    }
}

const fn list(name: &'static str) -> SharedKey {
    SharedKey { is_list: true, ..scalar(name) }
}

const fn rules(name: &'static str) -> SharedKey {
    SharedKey { is_rule: true, ..list(name) }
}

/// A new key, or a new field of one other than a retention rule, needs a higher [`LEVEL`](dockless_rest::settings::LEVEL).
pub(super) static KEYS: [SharedKey; 21] = [
    scalar("access.accounts"),
    scalar("access.open"),
    list("access.administrators"),
    rules("access.rules"),
    SharedKey {
        identified_by: Some("name"),
        files: &["keys_file", "ca"],
        local: &["bearer_file"],
        ..list("access.issuers")
    },
    scalar("access.token_lifetime"),
    scalar("access.refresh_lifetime"),
    // One row, so that no merge can pair the secret with another issuer.
    SharedKey {
        secrets: &["client_secret"],
        destination: &["issuer", "ca"],
        files: &["ca"],
        ..scalar("openid")
    },
    SharedKey {
        secrets: &["bind_password"],
        destination: &["servers", "ca"],
        files: &["ca"],
        ..scalar("ldap")
    },
    rules("tags.immutable"),
    SharedKey { is_ordered: true, ..rules("gc.retention") },
    rules("storage.quotas"),
    SharedKey {
        identified_by: Some("repositories"),
        files: &["keys", "timestamp_authorities", "trusted_root"],
        is_ordered: true,
        ..rules("trust.policy")
    },
    scalar("trust.signature_api"),
    SharedKey {
        identified_by: Some("address"),
        secrets: &["password", "proxy", "key"],
        destination: &["address", "token_server", "proxy", "ca"],
        files: &["ca", "certificate", "key"],
        local: &["auth_file"],
        ..list("upstream")
    },
    rules("sync"),
    SharedKey {
        identified_by: Some("name"),
        secrets: &["password", "proxy", "key"],
        destination: &["to", "from", "token_server", "proxy", "ca"],
        files: &["ca", "certificate", "key"],
        local: &["auth_file"],
        ..list("replication")
    },
    SharedKey {
        identified_by: Some("url"),
        secrets: &["authorization"],
        destination: &["url", "ca"],
        files: &["ca"],
        ..list("webhook")
    },
    rules("organisation.immutable"),
    rules("organisation.retention"),
    SharedKey { files: &["keys", "timestamp_authorities", "trusted_root"], ..rules("organisation.policy") },
];

impl SharedKey {
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// The id of a new entry with this value. No secret is part of it.
    pub(super) fn id_of(&self, value: &Value) -> String {
        if !self.is_list {
            return String::new();
        }
        let identity = self.identified_by.and_then(|field| value.get(field)).unwrap_or(value);
        let mut json = serde_json::to_value(identity).unwrap_or_default();
        json.sort_all_objects();
        short_hash(&json.to_string())
    }

    /// Removes the key from `table`, and returns its value.
    pub(super) fn remove(&self, table: &mut Table) -> Option<Value> {
        match self.name.split_once('.') {
            Some((section, name)) => table.get_mut(section)?.as_table_mut()?.remove(name),
            None => table.remove(self.name),
        }
    }

    /// Removes the key from `table`, and returns its entries.
    pub(super) fn take(&self, table: &mut Table) -> Vec<Value> {
        self.entries_of(self.remove(table))
    }

    /// `false` and an empty table are no value.
    pub(super) fn entries_of(&self, value: Option<Value>) -> Vec<Value> {
        match value {
            Some(Value::Array(values)) if self.is_list => values,
            None | Some(Value::Boolean(false)) => Vec::new(),
            Some(Value::Table(table)) if table.is_empty() => Vec::new(),
            Some(value) => vec![value],
        }
    }

    /// Sets the key in `table` to these entries, if there are any.
    pub(super) fn put(&self, table: &mut Table, mut values: Vec<Value>) {
        if self.is_list && !values.is_empty() {
            insert(table, self.name, Value::Array(values));
        } else if let Some(value) = values.pop() {
            insert(table, self.name, value);
        }
    }

    pub(super) fn hide_secrets(&self, entry: &mut Value) {
        for field in self.secrets {
            if let Some(secret) = entry.get_mut(*field) {
                *secret = REDACTED.into();
            }
        }
    }
}
