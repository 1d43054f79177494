//! Describes the rules in the registry's settings, such as retention rules, quotas and webhooks.
//!
//! `KINDS` lists the fields of each kind of rule, and the web console builds its forms from that list. `RetentionRule`
//! is the form in which the REST API shows a retention rule in a garbage collection plan.

use std::time::Duration;

use dockless_registry::access::Pattern;
use dockless_registry::gc::retention::{Keep, Retention};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use Input::{Choice, File, Files, Flag, Lines, Number, Secret, Text, Words};

/// How a user enters the value of a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// One line.
    Text,
    /// A whole number.
    Number,
    /// Several words in one line.
    Words,
    /// One item in each line.
    Lines,
    /// The text of a file, such as a certificate.
    File,
    /// Like `File`, but for a setting that is a list of files.
    Files,
    /// A secret, whose value is never shown.
    Secret,
    /// A box to tick.
    Flag,
    /// A choice among `(value, label)` pairs. The first pair is the default.
    Choice(&'static [(&'static str, &'static str)]),
}

/// One field of a rule.
pub struct Field {
    /// The field's name in the configuration.
    pub name: &'static str,
    pub label: &'static str,
    pub input: Input,
    pub example: &'static str,
    pub is_required: bool,
}

const fn field(name: &'static str, input: Input, label: &'static str, example: &'static str) -> Field {
    Field { name, label, input, example, is_required: false }
}

const fn required(name: &'static str, input: Input, label: &'static str, example: &'static str) -> Field {
    Field { is_required: true, ..field(name, input, label, example) }
}

/// A kind of rule.
pub struct Kind {
    /// Its key in the settings.
    pub key: &'static str,
    /// The name under which the owners of an organisation set rules of this kind; `None` if owners may not set them.
    pub own: Option<&'static str>,
    pub title: &'static str,
    /// The noun for a single rule of this kind, for use in sentences.
    pub noun: &'static str,
    /// A short explanation for users.
    pub about: &'static str,
    pub fields: &'static [Field],
    /// The fields that most rules leave out.
    pub further: &'static [Field],
    /// Whether a rule of this kind has a network address, so that the connection can be tested.
    pub has_address: bool,
    /// Whether the settings can hold at most one rule of this kind.
    pub is_single: bool,
}

const NAME: Field = field("name", Text, "Name (optional)", "");
const REPOSITORIES: Field = required("repositories", Words, "Repositories", "team/** other/app");
const CA: Field = field("ca", File, "Certificate of a private authority", "-----BEGIN CERTIFICATE-----");
const USERNAME: Field = field("username", Text, "User name there", "");
const PASSWORD: Field = field("password", Secret, "Password or access token", "");
const PROXY: Field = field("proxy", Secret, "HTTP proxy", "");
const ALLOWED_GROUPS: Field = field("allowed_groups", Lines, "Only these groups may log in, one a line", "");
const ADMINISTRATOR_GROUPS: Field =
    field("administrator_groups", Lines, "Groups of administrators, one a line", "");

/// The default values for the entries of `KINDS`.
const RULE: Kind = Kind {
    key: "",
    own: None,
    title: "",
    noun: "",
    about: "",
    fields: &[],
    further: &[],
    has_address: false,
    is_single: false,
};

pub static KINDS: [Kind; 9] = [
    Kind {
        key: "gc.retention",
        own: Some("retention"),
        title: "Retention",
        noun: "retention rule",
        about: "A rule deletes the tags that meet none of its conditions. Immutable tags, and images that run, always stay.",
        fields: &[
            NAME,
            REPOSITORIES,
            field("tags", Words, "Only for tags called", "pr-*"),
            field("keep_newest", Number, "Keep this many of the newest images", "10"),
            field("keep_pushed_within", Text, "Keep tags pushed within", "30d"),
            field("keep_pulled_within", Text, "Keep tags pulled within", "90d"),
            field("keep_tags", Words, "Keep tags called", "v* latest"),
        ],
        further: &[field("untagged_after", Text, "Keep images without a tag for", "30d")],
        ..RULE
    },
    Kind {
        key: "tags.immutable",
        own: Some("immutable"),
        title: "Immutable tags",
        noun: "rule for immutable tags",
        about: "A rule keeps tags from being moved or deleted.",
        fields: &[NAME, REPOSITORIES, required("tags", Words, "Tags", "v*")],
        ..RULE
    },
    Kind {
        key: "storage.quotas",
        title: "Quotas",
        noun: "quota",
        about: "A quota refuses pushes when its repositories would hold more.",
        fields: &[
            NAME,
            REPOSITORIES,
            required("bytes", Text, "Size", "50GiB"),
            field("each", Flag, "For each repository, not for their sum", ""),
        ],
        ..RULE
    },
    Kind {
        key: "trust.policy",
        own: Some("policy"),
        title: "Trust policy",
        noun: "rule of the trust policy",
        about: "A rule lets only images with a trusted signature, or a good scan, be pulled.",
        fields: &[
            NAME,
            REPOSITORIES,
            field("keys", Files, "Public keys or certificates of signers", "-----BEGIN PUBLIC KEY-----"),
            field(
                "mode",
                Choice(&[
                    ("enforce", "are refused"),
                    ("warn", "get a warning"),
                    ("off", "are served: an exception from later rules"),
                ]),
                "Other images",
                "",
            ),
        ],
        further: &[
            field("trusted_root", File, "Keyless: trusted_root.json of Sigstore", ""),
            field("issuer", Text, "Keyless: issuer", "https://token.actions.githubusercontent.com"),
            field("identities", Lines, "Keyless: identities, one a line", ""),
            field(
                "refuse_severity",
                Choice(&[
                    ("", "none"),
                    ("critical", "critical"),
                    ("high", "high or worse"),
                    ("medium", "medium or worse"),
                    ("low", "low or worse"),
                ]),
                "Refuse vulnerabilities",
                "",
            ),
            field("ignore_unfixed", Flag, "Accept vulnerabilities without a fix", ""),
            field("require_scans", Flag, "All scans must have passed", ""),
            field("require_encryption", Flag, "All layers must be encrypted", ""),
        ],
        ..RULE
    },
    Kind {
        key: "webhook",
        title: "Webhooks",
        noun: "webhook",
        about: "A webhook tells another program of pushes and deletions.",
        fields: &[
            required("url", Text, "Address", "https://ci.example.org/hook"),
            field("authorization", Secret, "Header Authorization", ""),
            field("repositories", Words, "Only these repositories", "team/**"),
            field("tags", Words, "Only these tags", "v*"),
        ],
        further: &[CA],
        has_address: true,
        ..RULE
    },
    Kind {
        key: "upstream",
        title: "Upstreams",
        noun: "upstream",
        about: "An upstream is a registry that is mirrored. Its images are pulled from here with its name in front.",
        fields: &[required("address", Text, "Registry", "registry.example.org"), USERNAME, PASSWORD],
        further: &[field("fresh_for", Text, "Serve a tag without asking again for", "1m"), CA, PROXY],
        has_address: true,
        ..RULE
    },
    Kind {
        key: "replication",
        title: "Replication",
        noun: "replication rule",
        about: "A rule copies images to or from another registry.",
        fields: &[
            required("name", Text, "Name", "backup"),
            field("to", Text, "Push to this registry", "backup.example.org"),
            field("from", Text, "Or pull from this one", ""),
            field("repositories", Words, "Only these repositories", "team/**"),
            field("tags", Words, "Only these tags", "v*"),
            USERNAME,
            PASSWORD,
            field("delete", Flag, "Delete a copied tag when it is deleted at the source", ""),
        ],
        further: &[
            field("prefix", Text, "Path before the names here", ""),
            field("platforms", Words, "Only these platforms", "linux/amd64"),
            field("every", Text, "Time between runs", "1h"),
            field("bandwidth", Text, "Bytes per second at most", "10MiB"),
            CA,
            PROXY,
        ],
        has_address: true,
        ..RULE
    },
    Kind {
        key: "ldap",
        title: "Login by LDAP",
        noun: "LDAP directory",
        about: "With a directory, such as Active Directory, users log in with their password there.",
        fields: &[
            required("servers", Words, "Servers", "ldaps://dc1.example.org"),
            field("bind_dn", Text, "Account for searching", "cn=registry,dc=example,dc=org"),
            field("bind_password", Secret, "Its password", ""),
            required("user_base", Text, "Users are below", "ou=people,dc=example,dc=org"),
            field("name_attribute", Text, "Attribute with the user name", "uid"),
            field("group_base", Text, "Groups are below", "ou=groups,dc=example,dc=org"),
            ALLOWED_GROUPS,
            ADMINISTRATOR_GROUPS,
        ],
        further: &[
            field("user_filter", Text, "Filter for users", "(objectClass=person)"),
            field("group_filter", Text, "Filter for groups", ""),
            CA,
        ],
        has_address: true,
        is_single: true,
        ..RULE
    },
    Kind {
        key: "openid",
        title: "Login by OpenID Connect",
        noun: "OpenID provider",
        about: "With a provider, such as Keycloak, users log in to the console there. It must allow the redirect to /login/openid/callback.",
        fields: &[
            required("issuer", Text, "Issuer", "https://login.example.org/realms/team"),
            field("client_id", Text, "Client id", "dockless"),
            field("client_secret", Secret, "Client secret", ""),
            field("label", Text, "Name on the login button", "OpenID Connect"),
            field("create_users", Flag, "Make an account at the first login", ""),
            ALLOWED_GROUPS,
            ADMINISTRATOR_GROUPS,
        ],
        further: &[
            field("domains", Words, "Only users of these domains", "example.org"),
            field("scopes", Words, "Further scopes", "groups"),
            field("name_claim", Text, "Claim with the user name", "preferred_username"),
            field("groups_claim", Text, "Claim with the groups", "groups"),
            CA,
        ],
        has_address: true,
        is_single: true,
        ..RULE
    },
];

impl Kind {
    pub fn all_fields(&self) -> impl Iterator<Item = &'static Field> {
        self.fields.iter().chain(self.further)
    }
}

/// A rule of `gc.retention`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RetentionRule {
    /// The repositories to which it applies.
    pub repositories: Pattern,
    /// The tags to which it applies; empty for all.
    #[serde(default)]
    pub tags: Vec<Pattern>,
    /// The number of most recently pushed images whose tags are kept.
    pub keep_newest: usize,
    /// Tags that were pushed within this time are kept.
    pub keep_pushed_within_ms: Option<u64>,
    /// Tags that were pulled within this time are kept.
    pub keep_pulled_within_ms: Option<u64>,
    /// Tags that are always kept.
    pub keep_tags: Vec<Pattern>,
    /// How long manifests without a tag are kept, if the rule says so. The largest number means for ever.
    pub untagged_after_ms: Option<u64>,
}

impl From<&Retention> for RetentionRule {
    fn from(Retention { repositories, keep }: &Retention) -> Self {
        let Keep { among, newest, pushed_within, pulled_within, tags, untagged_for } = keep;
        let whole_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self {
            repositories: repositories.clone(),
            tags: among.clone(),
            keep_newest: *newest,
            keep_pushed_within_ms: pushed_within.map(whole_ms),
            keep_pulled_within_ms: pulled_within.map(whole_ms),
            keep_tags: tags.clone(),
            untagged_after_ms: untagged_for.map(whole_ms),
        }
    }
}
