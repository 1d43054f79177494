//! The keys of namespaces, each made at the first push.

use dockless_common::call::Call;
use dockless_oci::RepositoryName;
use dockless_registry::Error;

use crate::Legacy;
use crate::formats::files::{NamespaceKey, fingerprint};
use crate::keys::Purpose;

pub(super) fn namespace(repository: &RepositoryName) -> &str {
    repository.as_str().split('/').next().unwrap_or_default()
}

/// All keys of a namespace. The first is the one whose fingerprint the query has as `key`, or else that of this node.
pub(super) async fn all(
    legacy: &Legacy,
    call: &Call<'_>,
    namespace: &str,
) -> Result<Vec<NamespaceKey>, Error> {
    let purpose = Purpose::Files(namespace.to_owned());
    let secrets = legacy.keys.all(call, &purpose).await?;
    let keys: Result<Vec<_>, _> = secrets.iter().map(|secret| NamespaceKey::read(secret)).collect();
    let mut keys = keys.map_err(|error| purpose.unusable(error))?;
    if let Some(wanted) = call.query.get("key") {
        keys.sort_by_cached_key(|key| fingerprint(&key.public()) != wanted);
    }
    Ok(keys)
}

/// The key with which this node signs and encrypts in the namespace of a repository.
pub(super) async fn for_change(
    legacy: &Legacy,
    call: &Call<'_>,
    repository: &RepositoryName,
) -> Result<NamespaceKey, Error> {
    let purpose = Purpose::Files(namespace(repository).to_owned());
    NamespaceKey::read(&legacy.keys.all_or_new(call, &purpose).await?[0])
        .map_err(|error| purpose.unusable(error))
}
