//! The paths below `/v2` (distribution-spec, "Endpoints").
//!
//! Repository names contain slashes and may contain words such as `blobs/uploads`, so a path is parsed from its end:
//! the last segments determine the endpoint, everything before them is the repository name.

#[cfg(test)]
mod tests;

use crate::name::RepositoryName;

/// The endpoint of a path below `/v2`. References, digests and upload ids are not validated here, because the error
/// for an invalid one depends on the method.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Endpoint {
    /// `/v2/`
    Base,
    /// `/v2/_catalog`
    Catalog,
    /// `/v2/<name>/tags/list`
    Tags { repository: RepositoryName },
    /// `/v2/<name>/manifests/<reference>`
    Manifest {
        repository: RepositoryName,
        /// The raw tag or digest, not empty.
        reference: String,
    },
    /// `/v2/<name>/blobs/<digest>`
    Blob {
        repository: RepositoryName,
        /// The raw digest, not empty.
        digest: String,
    },
    /// `/v2/<name>/blobs/uploads/`
    Uploads { repository: RepositoryName },
    /// `/v2/<name>/blobs/uploads/<id>`
    Upload {
        repository: RepositoryName,
        /// The raw id, not empty.
        id: String,
    },
    /// `/v2/<name>/referrers/<digest>`
    Referrers {
        repository: RepositoryName,
        /// The raw digest, not empty.
        digest: String,
    },
}

impl Endpoint {
    /// The repository in the path, if any.
    #[must_use]
    pub fn repository(&self) -> Option<&RepositoryName> {
        match self {
            Endpoint::Base | Endpoint::Catalog => None,
            Endpoint::Tags { repository }
            | Endpoint::Manifest { repository, .. }
            | Endpoint::Blob { repository, .. }
            | Endpoint::Uploads { repository }
            | Endpoint::Upload { repository, .. }
            | Endpoint::Referrers { repository, .. } => Some(repository),
        }
    }
}

/// Why a path has no endpoint.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EndpointError {
    /// No endpoint has this form.
    #[error("no such endpoint")]
    NotFound,
    /// The path has the form of an endpoint, but the repository name is invalid.
    #[error("invalid repository name {0:?}")]
    NameInvalid(String),
}

/// Parses a percent-decoded path without query. A trailing slash is allowed where the specification has one: `/v2/`
/// and `.../blobs/uploads/`.
///
/// # Errors
/// As described at [`EndpointError`].
pub fn parse_path(path: &str) -> Result<Endpoint, EndpointError> {
    let rest = match path.strip_prefix("/v2") {
        Some("" | "/") => return Ok(Endpoint::Base),
        Some("/_catalog") => return Ok(Endpoint::Catalog),
        Some(rest) => rest.strip_prefix('/').ok_or(EndpointError::NotFound)?,
        None => return Err(EndpointError::NotFound),
    };
    if let Some(name) = rest.strip_suffix("/tags/list") {
        return Ok(Endpoint::Tags { repository: repository(name)? });
    }
    if let Some(name) = rest.strip_suffix("/blobs/uploads/").or_else(|| rest.strip_suffix("/blobs/uploads")) {
        return Ok(Endpoint::Uploads { repository: repository(name)? });
    }
    let (before, last) = rest.rsplit_once('/').ok_or(EndpointError::NotFound)?;
    if last.is_empty() {
        return Err(EndpointError::NotFound);
    }
    let last = last.to_owned();
    if let Some(name) = before.strip_suffix("/manifests") {
        Ok(Endpoint::Manifest { repository: repository(name)?, reference: last })
    } else if let Some(name) = before.strip_suffix("/blobs/uploads") {
        Ok(Endpoint::Upload { repository: repository(name)?, id: last })
    } else if let Some(name) = before.strip_suffix("/blobs") {
        Ok(Endpoint::Blob { repository: repository(name)?, digest: last })
    } else if let Some(name) = before.strip_suffix("/referrers") {
        Ok(Endpoint::Referrers { repository: repository(name)?, digest: last })
    } else {
        Err(EndpointError::NotFound)
    }
}

fn repository(name: &str) -> Result<RepositoryName, EndpointError> {
    RepositoryName::parse(name).map_err(|_| EndpointError::NameInvalid(name.to_owned()))
}
