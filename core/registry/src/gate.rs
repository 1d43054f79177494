//! The type [`Gate`]: the only way from a [`Registry`] to manifests, blobs and the files of images.
//!
//! Every method checks the caller's permission for the repository that it reads, and then applies the trust policy. The
//! node's own work uses an [`InternalRegistry`](crate::InternalRegistry) instead.
//!
//! The *trust policy* is a set of rules that refuse images, for example unsigned ones. A *source* is another place that
//! has content: an upstream registry, a container engine or another node. *Members* are the nodes of a swarm or
//! cluster.

mod copy;
pub(crate) mod decrypted;
mod deltas;
mod images;
mod lookup;
mod mount;
mod names;
mod read_back;
pub(crate) mod rename;

use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use dockless_access::{Action, Caller};
use dockless_contents::{ClientInfo, Delivery};
use dockless_fetch::RequestContext;
use dockless_local::{BlobContent, Error};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::policy::PolicyViolation;
use crate::push::{PutDone, PutRequest};
use crate::registry::Registry;
use crate::settings::{PolicyMode, PolicyRule, holds_data};

pub use self::names::Meaning;
pub use self::read_back::ReadBack;

static OWNER: LazyLock<Caller> = LazyLock::new(Caller::administrator);

/// Gives one caller access to the registry content that this caller may read.
///
/// The methods return [`Error::Denied`] if the caller lacks the permission, or if the trust policy refuses the content.
/// They return [`Error::Unavailable`] if the content or its signature is not on this node and a source does not answer.
#[derive(Clone, Copy)]
pub struct Gate<'a> {
    pub(crate) registry: &'a Registry,
    caller: &'a Caller,
    /// The permission that reading needs.
    permission: Action,
    purpose: Purpose,
    /// The only repository that this gate reads, if the name in the request has been resolved already.
    resolved: Option<&'a RepositoryName>,
}

/// Why content is read. This decides which exception from the trust policy applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Pull,
    Report,
    Data,
    ReadBack(ReadBack),
    /// A read by another member. Only [`MemberRegistry`] sets this purpose.
    Replication,
}

/// The parts of an image, from the least to the most restricted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Manifest,
    Config,
    Layer,
}

/// The registry as other members of a swarm or cluster read it. Created by
/// [`InternalRegistry::for_members`](crate::InternalRegistry::for_members).
#[derive(Clone, Debug)]
pub struct MemberRegistry(pub(crate) Registry);

impl MemberRegistry {
    /// The underlying registry. It never asks another member for content.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.0
    }

    /// The gate for a member that may read the repository `shared`, and for no other repository. The trust policy does
    /// not apply: images are replicated before they are signed, and each member checks its own clients.
    #[must_use]
    pub fn gate<'a>(&'a self, member: &'a Caller, shared: &'a RepositoryName) -> Gate<'a> {
        Gate { purpose: Purpose::Replication, ..self.0.gate(member).only_for(shared) }
    }
}

impl Registry {
    /// The gate for a caller's pulls.
    #[must_use]
    pub fn gate<'a>(&'a self, caller: &'a Caller) -> Gate<'a> {
        Gate { registry: self, caller, permission: Action::Pull, purpose: Purpose::Pull, resolved: None }
    }

    /// The gate for the node's owner, who has every permission. The trust policy applies all the same.
    #[must_use]
    pub fn owner_gate(&self) -> Gate<'_> {
        self.gate(&OWNER)
    }
}

impl<'a> Gate<'a> {
    /// A gate for reads that are part of a change: they need the permission for that change instead of `pull`.
    #[must_use]
    pub fn with_permission(self, permission: Action) -> Self {
        Self { permission, ..self }
    }

    /// A gate for reports, which also describe refused images. It serves the manifests and configs of refused images,
    /// but not their layers.
    #[must_use]
    pub fn for_report(self) -> Self {
        self.with_purpose(Purpose::Report)
    }

    /// A gate for data that is not an image: S3 objects and AppC keyrings. The trust policy does not apply in the
    /// repositories that store such data.
    #[must_use]
    pub fn for_data(self) -> Self {
        self.with_purpose(Purpose::Data)
    }

    /// A gate for tools that handle images before they are signed. It exempts `parts` from the trust policy, but only
    /// in repositories to which the caller may push.
    #[must_use]
    pub fn for_read_back(self, parts: ReadBack) -> Self {
        self.with_purpose(Purpose::ReadBack(parts))
    }

    /// Changes the purpose, except that a gate for replication always keeps its purpose.
    fn with_purpose(self, purpose: Purpose) -> Self {
        if self.is_for_member() { self } else { Self { purpose, ..self } }
    }

    pub(crate) fn is_for_member(self) -> bool {
        self.purpose == Purpose::Replication
    }

    /// Opens a blob from the repository or from a source; a delete does not interrupt the download. Counts as a pull by
    /// `client`.
    pub fn blob(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
        client: ClientInfo,
    ) -> BoxFuture<'a, Result<(BlobContent, Delivery), Error>> {
        Box::pin(async move {
            let began = self.registry.local.runtime.clock.monotonic();
            self.admit_blob(context, digest).await?;
            self.registry.views.reader.deliver_blob(context, digest, client, began).await
        })
    }

    /// The bytes of a small blob, such as a config; `None` if it has more than `bytes_max`. Does not count as a pull.
    pub fn blob_bytes(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Option<Bytes>, Error>> {
        Box::pin(async move {
            self.admit_blob(context, digest).await?;
            self.registry.fetcher.read_blob(context, digest, bytes_max).await
        })
    }

    /// The first `bytes_max` bytes of a blob, and whether it has more. Does not count as a pull.
    pub fn blob_prefix(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<(Bytes, bool), Error>> {
        Box::pin(async move {
            self.admit_blob(context, digest).await?;
            let content = self.registry.fetcher.open_blob(context, digest).await?;
            let mut bytes = BytesMut::new();
            while (bytes.len() as u64) < content.size && bytes.len() < bytes_max {
                bytes.extend_from_slice(&content.read(bytes.len() as u64).await?);
            }
            bytes.truncate(bytes_max);
            Ok((bytes.freeze(), content.size > bytes_max as u64))
        })
    }

    /// The GPG signatures of a manifest, even if the trust policy refuses the manifest.
    pub fn gpg_signatures(
        self,
        context: &'a RequestContext,
        image: &'a Digest,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, Error>> {
        Box::pin(async move {
            self.for_report().read_manifest(context, &Reference::Digest(image.clone())).await?;
            self.registry.views.reader.read_gpg_signatures(context, image).await
        })
    }

    /// Stores the manifest of an S3 object or AppC keyring. If the gate came from [`Gate::for_data`], rules that
    /// require encryption do not apply.
    pub fn put_record(
        self,
        context: &'a RequestContext,
        request: PutRequest,
    ) -> BoxFuture<'a, Result<PutDone, Error>> {
        Box::pin(async move {
            self.require(&context.repository, self.permission)?;
            let rules = self.rules(&context.repository, Part::Layer);
            self.registry.pusher.store_manifest(context, request, None, &rules).await
        })
    }

    /// Checks that the caller may read the manifest `digest`, which it named as `reference`. Returns a warning if the
    /// manifest violates a rule that is not enforced.
    pub fn admit_manifest(
        self,
        context: &'a RequestContext,
        reference: &'a Reference,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Option<Arc<str>>, Error>> {
        Box::pin(async move {
            self.require(&context.repository, self.permission)?;
            self.admit_for_client(context, reference, digest, &ClientInfo::default()).await
        })
    }

    /// Checks that the caller may read a blob.
    pub fn admit_blob(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(refusal) = self.blob_refusal(context, digest).await? else { return Ok(()) };
            // Look the blob up first, so that a blob that does not exist is reported as unknown rather than refused.
            self.registry.views.reader.blob_size(context, digest).await?;
            Err(self.registry.policy.refuse(&refusal))
        })
    }

    /// Applies the trust policy to a manifest. The permission must have been checked already.
    async fn admit_for_client(
        self,
        context: &RequestContext,
        reference: &Reference,
        digest: &Digest,
        client: &ClientInfo,
    ) -> Result<Option<Arc<str>>, Error> {
        let mut warning = None;
        for rule in self.rules(&context.repository, Part::Manifest) {
            if !self.has_just_pushed(context, digest, client) {
                let rule_warning =
                    Box::pin(self.registry.policy.apply_to_manifest(&rule, context, reference, digest))
                        .await?;
                warning = rule_warning.or(warning);
            }
        }
        Ok(warning)
    }

    /// Checks the permission, and returns why the trust policy refuses a blob, if it does.
    pub(crate) async fn blob_refusal(
        self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<PolicyViolation>, Error> {
        let repository = &context.repository;
        self.require(repository, self.permission)?;
        let mut rules = self.rules(repository, Part::Layer);
        rules.retain(|rule| rule.mode == PolicyMode::Enforce);
        let are_only_configs_exempt = !rules.is_empty() && self.rules(repository, Part::Config).is_empty();
        if are_only_configs_exempt && Box::pin(self.registry.policy.is_config(context, digest)).await? {
            return Ok(None);
        }
        for rule in rules {
            if let Some(violation) =
                Box::pin(self.registry.policy.blob_refusal(&rule, context, digest)).await?
            {
                return Ok(Some(violation));
            }
        }
        Ok(None)
    }

    /// The rules of the trust policy that apply when this gate reads the given part of an image.
    fn rules(self, repository: &RepositoryName, part: Part) -> Vec<Arc<PolicyRule>> {
        let is_exempt = match self.purpose {
            Purpose::Pull => false,
            Purpose::Report => part != Part::Layer,
            Purpose::Data => holds_data(repository),
            Purpose::ReadBack(parts) => {
                parts.includes(part) && self.caller.has_permission(repository, Action::Push)
            }
            Purpose::Replication => true,
        };
        if is_exempt { Vec::new() } else { self.registry.policy.policy_rules(repository) }
    }

    /// Checks that the caller may learn what exists in a repository.
    fn require_any(self, repository: &RepositoryName) -> Result<(), Error> {
        self.require_resolved(repository)?;
        if self.caller.may(repository, Action::Push) || self.caller.may(repository, Action::Delete) {
            return Ok(());
        }
        self.require(repository, Action::Pull)
    }

    fn require(self, repository: &RepositoryName, action: Action) -> Result<(), Error> {
        self.require_resolved(repository)?;
        // A token names a mirrored repository as the client wrote it, such as `library/alpine`, and so may not cover
        // the resolved name. For a mirrored repository, therefore check the user's permissions regardless of the
        // token's scopes.
        let is_under_other_name = || {
            !self.caller.is_expired()
                && self.registry.is_mirrored_by_any(repository)
                && self.caller.is_entitled(repository, action)
        };
        if self.caller.may(repository, action) || is_under_other_name() {
            return Ok(());
        }
        Err(Error::Denied(format!(
            "{} has no permission to {} in {repository}",
            self.caller.subject(),
            action.as_str()
        )))
    }
}
