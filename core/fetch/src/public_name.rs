//! Maps a repository of another registry to its name on this node. The name is the same whether the repository is
//! mirrored or imported.
//!
//! | asked as | repository of this node |
//! |---|---|
//! | `quay.io/org/app` | `quay.io/org/app` |
//! | `org/app?ns=quay.io` (containerd, BuildKit) | `quay.io/org/app` |
//! | `docker.io/alpine`, `docker.io/library/alpine` | `docker.io/library/alpine` |
//! | `library/alpine`, `grafana/grafana` (docker's `registry-mirrors`) | `docker.io/library/alpine`, `docker.io/grafana/grafana` |

use dockless_oci::RepositoryName;

use crate::source::{RequestContext, UpstreamName};

/// The registry of names without a host.
pub const DOCKER: &str = "docker.io";

/// Other hosts of docker.io: the first one is used in old references, the second one in requests of mirrors.
const DOCKER_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];

/// Whether a host is that of docker.io.
#[must_use]
pub fn is_docker(host: &str) -> bool {
    host.eq_ignore_ascii_case(DOCKER) || DOCKER_ALIASES.iter().any(|alias| host.eq_ignore_ascii_case(alias))
}

/// Maps a client's request to the local name of a repository of the registry `upstream`. Returns `None` if the request
/// is not for that registry.
///
/// `upstream` is a host in lower case, with `_` in place of the `:` before a port.
#[must_use]
pub fn named(upstream: &str, context: &RequestContext) -> Option<UpstreamName> {
    let path = context.repository.as_str();
    let is_upstream = |host: &str| {
        upstream == host.to_ascii_lowercase().replace(':', "_") || (upstream == DOCKER && is_docker(host))
    };
    // The client names the registry either with `?ns=` (the namespace) or at the start of the path. If it names none,
    // it may mean docker.io, and `explicit` is false.
    let (remote_name, explicit) = match (&context.namespace, path.split_once('/')) {
        (Some(namespace), _) if !is_upstream(namespace) => return None,
        (_, Some((host, remote_name))) if is_upstream(host) => (remote_name, true),
        (Some(_), _) => (path, true),
        (None, first) if upstream == DOCKER && !first.is_some_and(|(first, _)| is_host(first)) => {
            (path, false)
        }
        (None, _) => return None,
    };
    let library = if upstream == DOCKER && !remote_name.contains('/') { "library/" } else { "" };
    let repository = RepositoryName::parse(&format!("{upstream}/{library}{remote_name}")).ok()?;
    Some(UpstreamName { repository, explicit })
}

/// The local name that the requested repository would have if it had been imported from another registry. Returns
/// `None` if there is no such name, or if the client already used that name.
#[must_use]
pub fn imported(context: &RequestContext) -> Option<UpstreamName> {
    let host = context.namespace.as_deref().filter(|host| !is_docker(host)).unwrap_or(DOCKER);
    // Ignore a namespace that is not a host name, such as the one that a Dockless agent sends.
    if !is_host(host) && !host.contains(':') {
        return None;
    }
    named(&host.to_ascii_lowercase().replace(':', "_"), context)
        .filter(|name| name.repository != context.repository)
}

/// Whether the first component of a name is a host, by the rules of docker.
#[must_use]
pub fn is_host(first: &str) -> bool {
    first.contains('.') || first == "localhost" || first.starts_with("localhost_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(upstream: &str, path: &str, namespace: Option<&str>, expected: Option<(&str, bool)>) {
        let repository = RepositoryName::parse(path).unwrap();
        let context =
            RequestContext { namespace: namespace.map(Into::into), ..RequestContext::anonymous(&repository) };
        let named = named(upstream, &context);
        let named = named.as_ref().map(|name| (name.repository.as_str(), name.explicit));
        assert_eq!(named, expected, "{upstream} {path} {namespace:?}");
    }

    #[test]
    fn all_spellings_of_a_name_refer_to_the_same_repository() {
        let alpine = |explicit| Some(("docker.io/library/alpine", explicit));
        check("docker.io", "docker.io/library/alpine", None, alpine(true));
        check("docker.io", "docker.io/alpine", None, alpine(true));
        check("docker.io", "index.docker.io/alpine", None, alpine(true));
        check("docker.io", "library/alpine", Some("docker.io"), alpine(true));
        check("docker.io", "docker.io/library/alpine", Some("docker.io"), alpine(true));
        check("docker.io", "library/alpine", Some("registry-1.docker.io"), alpine(true));
        check("docker.io", "library/alpine", None, alpine(false));
        check("docker.io", "alpine", None, alpine(false));
        check("docker.io", "grafana/grafana", None, Some(("docker.io/grafana/grafana", false)));
        check("localhost_5000", "you/app", Some("localhost:5000"), Some(("localhost_5000/you/app", true)));
        check("quay.io", "app", Some("QUAY.io"), Some(("quay.io/app", true)));
    }

    #[test]
    fn names_of_other_registries_are_ignored() {
        check("docker.io", "library/alpine", Some("quay.io"), None);
        check("docker.io", "quay.io/org/app", None, None);
        check("docker.io", "localhost_5000/app", None, None);
        check("quay.io", "org/app", None, None);
        check("quay.io", "quay.io", None, None);
    }
}
