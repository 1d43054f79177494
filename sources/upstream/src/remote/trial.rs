//! Tries what a replication rule or a mirror will ask of another registry, without changing it.

use dockless_fetch::{CopyTarget as _, Permission, SourceError};
use dockless_oci::{Digest, RepositoryName};
use http::{HeaderMap, Method, StatusCode};

use super::RemoteRegistry;
use crate::challenge::Challenge;
use crate::client::{Request, is_web_page};

/// The largest body that is the answer of a registry to `/v2/`. Quay's is `true`, and labelled as HTML.
const GREETING_BYTES_MAX: usize = 256;

impl RemoteRegistry {
    pub(super) async fn try_greeting(&self) -> Result<(), SourceError> {
        let (answer, name) = (self.client.greet().await.map_err(|why| self.failed(&why))?, &self.name);
        match (answer.status(), Challenge::of(answer.headers())) {
            (StatusCode::OK, _) if is_web_page(&answer) => {
                match self.client.collect(answer, GREETING_BYTES_MAX).await {
                    Ok(body) if !body.contains(&b'<') => Ok(()),
                    _ => Err(SourceError::Refused(format!(
                        "{name} answers with a web page: a proxy may want a login, or this is not the address of a registry"
                    ))),
                }
            }
            (StatusCode::UNAUTHORIZED, Some(Challenge::Basic)) if !self.client.has_accounts() => {
                Err(SourceError::Denied(format!("{name} needs a login: set `username` and `password`")))
            }
            (StatusCode::OK, _) | (StatusCode::UNAUTHORIZED, Some(_)) => Ok(()),
            _ => Err(self.refusal(answer, "use it as a registry").await),
        }
    }

    pub(super) async fn try_permission(
        &self,
        repository: &RepositoryName,
        permission: Permission,
    ) -> Result<(), SourceError> {
        let absent = Digest::sha256(b"no registry has this content");
        match permission {
            Permission::Pull => {
                let headers = HeaderMap::new();
                let request = Request {
                    method: Method::GET,
                    repository: repository.as_str(),
                    rest: "tags/list?n=1",
                    headers,
                };
                let answer = self.client.exchange(&request).await?;
                match answer.status() {
                    StatusCode::OK => Ok(()),
                    _ => Err(self.refusal(answer, &format!("read {repository}")).await),
                }
            }
            Permission::Push => {
                if let Some(upload) = self.begin_upload(repository, &absent, None).await? {
                    self.cancel(&upload).await;
                }
                Ok(())
            }
            Permission::Delete => {
                let answer = self.delete_manifest(repository, absent.as_str()).await?;
                match answer.status().as_u16() {
                    401 | 403 => Err(self.refusal(answer, &format!("delete in {repository}")).await),
                    _ => Ok(()),
                }
            }
        }
    }
}
