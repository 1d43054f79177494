//! Names of images and of their files: `app-1.0-linux-amd64.aci`.

/// What a file name says about an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileName {
    /// The text before the version, with the directories in front of it.
    pub name: String,
    /// The label `version`.
    pub version: String,
    /// The label `os`.
    pub os: String,
    /// The label `arch`.
    pub architecture: String,
    /// Whether it is the signature of the image.
    pub is_signature: bool,
}

impl FileName {
    /// The meanings of a file name, that with the longest name first: `a-b-1-linux-amd64.aci` can be version `1` of `a-b`
    /// or version `b-1` of `a`. None if it is no name of an ACI.
    #[must_use]
    pub fn meanings(text: &str) -> Vec<Self> {
        let (stem, is_signature) = match (text.strip_suffix(".aci"), text.strip_suffix(".aci.asc")) {
            (Some(stem), _) => (stem, false),
            (_, Some(stem)) => (stem, true),
            _ => return Vec::new(),
        };
        let mut parts = stem.rsplitn(3, '-');
        let (Some(architecture), Some(os), Some(rest)) = (parts.next(), parts.next(), parts.next()) else {
            return Vec::new();
        };
        let start = rest.rfind('/').map_or(0, |slash| slash + 1);
        let hyphens = rest.match_indices('-').map(|(at, _)| at).filter(|at| *at > start);
        let meaning = |at: usize| Self {
            name: rest[..at].to_owned(),
            version: rest[at + 1..].to_owned(),
            os: os.to_owned(),
            architecture: architecture.to_owned(),
            is_signature,
        };
        let mut meanings: Vec<Self> =
            hyphens.map(meaning).filter(|found| !found.version.is_empty()).collect();
        meanings.reverse();
        meanings
    }

    /// The meaning of the name of a file that belongs to an image whose name ends with `name`.
    #[must_use]
    pub fn of(text: &str, name: &str) -> Option<Self> {
        Self::meanings(text).into_iter().find(|meaning| meaning.name == name)
    }
}

/// A name of AppC: a host and a repository, such as `registry.example.org/team/app`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AciName(String);

impl AciName {
    /// The name of a repository at a host. `None` if AppC does not allow it: it knows no `_`, and only single separators.
    #[must_use]
    pub fn new(host: &str, repository: &str) -> Option<Self> {
        let host = without_port(host);
        let text = if host.is_empty() { repository.to_owned() } else { format!("{host}/{repository}") };
        let is_part = |part: &str| {
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        };
        text.split(['-', '.', '~', '/']).all(is_part).then_some(Self(text))
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A host without its port, which names cannot have.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}
