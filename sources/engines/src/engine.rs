//! [`Engine`]: one container engine as a source.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Access;
use dockless_fetch::{
    LayerKeeper, Manifest, Principal, RequestContext, Source, SourceBlob, SourceError, SourceKind,
    SourceStatus, SourceTraits,
};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Lru, Runtime, async_trait};
use dockless_store::Blob;

use crate::allowed::Tagged;
use crate::blobs::EngineBlobs as _;
use crate::containers::ContainerList;
use crate::current::Current;
use crate::driver::{Driver, EngineTraits, Image};
use crate::hidden::HiddenNames;
use crate::lists::Lists;
use crate::load::{Load, LoadError};
use crate::name::{EngineName, Version, candidates};
use crate::resources::Resources;
use crate::search::Search;
use crate::settings::{EngineSettings, Share};
use crate::statistics::EngineMetrics;

/// A container engine of this machine as a source: docker, containerd or podman, whichever listens at the socket.
///
/// The state of the engine may change at any time, so nothing is taken for granted. The kind of engine is detected
/// again after a failure, names are looked up for each request, and a blob is returned only while an image of the
/// requested repository contains it, or if the engine has pulled it from there through this node.
pub struct Engine {
    pub(crate) traits: SourceTraits,
    pub(crate) share: Share,
    /// The addresses of this node, such as `127.0.0.1:5000`.
    pub(crate) own_hosts: Vec<String>,
    pub(crate) access: Arc<Access>,
    pub(crate) current: Arc<Current>,
    pub(crate) lists: Lists,
    pub(crate) hidden: HiddenNames,
    /// The engine's name under which a digest was last found. Only a hint, which is checked.
    pub(crate) places: Lru<(RepositoryName, Option<Box<str>>, Digest), String>,
    /// The engine's name under which the last manifest of a repository was found. Most digests requested next belong to
    /// it.
    pub(crate) pulled: Lru<(RepositoryName, Option<Box<str>>), String>,
    /// The layers that this node has verified for a repository and left to the engine. Their image may not exist yet.
    kept: Lru<(RepositoryName, Digest), ()>,
}

impl Engine {
    /// The engine at the socket in `settings`. Does not connect yet, so the engine may start later. Access rules apply
    /// to the names in lists, whatever name a client uses.
    #[must_use]
    pub fn new(
        runtime: Runtime,
        settings: EngineSettings,
        access: Arc<Access>,
        metrics: &EngineMetrics,
    ) -> Self {
        let lists = Lists::new(runtime.clone());
        let resources = Arc::new(Resources::new(runtime, &settings, metrics));
        let traits = SourceTraits {
            label: format!("engine {}", settings.address),
            kind: SourceKind::Engine,
            absence_holds: Duration::ZERO,
            private: access.has_rules(),
        };
        let current = Arc::new(Current::new(resources));
        Self {
            traits,
            share: settings.share,
            own_hosts: Vec::new(),
            access,
            current,
            lists,
            hidden: HiddenNames::default(),
            places: Lru::default(),
            pulled: Lru::default(),
            kept: Lru::default(),
        }
    }

    /// Hides names that begin with an address of this node from lists. Users create such names to push to the node.
    #[must_use]
    pub fn hiding(mut self, own_hosts: Vec<String>) -> Self {
        self.own_hosts = own_hosts;
        self
    }

    /// Loads an image into the engine, under the name that a pull of its repository and tag looks for first. Replaces
    /// another image that has the name. The engine verifies the content. Engines that keep manifests get all of them
    /// unchanged; others get the image for this machine's platform.
    ///
    /// # Errors
    /// [`LoadError`]; the name then keeps its old image. Fails after half an hour at the latest.
    pub async fn load(&self, image: &Load) -> Result<(), LoadError> {
        let search = self.search(&image.context).await;
        let search = match search {
            Err(_) if !self.share.allows(image.context.repository.as_str()) => None,
            search => search.map_err(|error| LoadError::Unavailable(error.to_string()))?,
        };
        let meant = search.as_ref().and_then(|search| Some((search, search.repositories.first()?)));
        let Some((search, repository)) = meant else {
            let repository = &image.context.repository;
            return Err(LoadError::NotShared(format!("{} does not share {repository}", self.traits.label)));
        };
        self.check_pushed_name(search, image).await?;
        let name = format!("{repository}:{}", image.tag);
        let is_loaded = |held: &Image| held.id == image.config || held.id == image.target.manifest.digest;
        let loaded = match search.driver.named(&name).await {
            Ok(held) if held.first().is_some_and(is_loaded) => Ok(()),
            Err(SourceError::Unavailable(why)) => Err(LoadError::Unavailable(why)),
            _ => search.driver.load(&name, image).await,
        };
        if let Err(LoadError::Unavailable(_)) = &loaded {
            self.current.lost(&search.driver);
        }
        loaded
    }

    /// The engine's repositories that a request may mean; `None` if none of them is shared with the caller. The HTTP
    /// server has only checked the name in the request, which may map to several repositories.
    pub(crate) async fn search(&self, context: &RequestContext) -> Result<Option<Search>, SourceError> {
        if self.share.excludes(&context.principal) {
            return Ok(None);
        }
        let driver = self.current.driver().await?;
        let repositories = candidates(context, driver.traits().names_local);
        let repositories = self.allowed(&driver, &context.principal, repositories).await?;
        Ok((!repositories.is_empty()).then_some(Search { driver, repositories }))
    }

    /// How many of these images have a shared name.
    fn count_shared(&self, images: &[Image], local: bool) -> u64 {
        let tagged = Tagged::new(images, local);
        let is_shared = |image: &&Image| {
            matches!(self.share, Share::All | Share::WithinMachine)
                || image.parsed_names().any(|name| self.share.allows(&tagged.ruled(&name.repository)))
        };
        images.iter().filter(is_shared).count() as u64
    }

    /// Reports failures to the driver detection.
    pub(crate) fn noted<T>(
        &self,
        driver: &Arc<dyn Driver>,
        result: Result<T, SourceError>,
    ) -> Result<T, SourceError> {
        match &result {
            Err(SourceError::Unavailable(_)) => self.current.lost(driver),
            Err(SourceError::Damaged(_)) => self.current.doubt(driver),
            _ => {}
        }
        result
    }
}

#[async_trait]
impl Source for Engine {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn is_private(&self) -> bool {
        self.share == Share::WithinMachine || self.access.has_rules()
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let Some(search) = self.search(context).await? else { return Ok(None) };
        let found = match reference {
            Reference::Tag(tag) => self.tagged(&search, context, tag).await,
            Reference::Digest(digest) => {
                let (driver, wanted) = (&search.driver, digest.clone());
                let look = |image| child(driver.clone(), image, wanted.clone());
                self.first(&search, context, digest, look).await
            }
        };
        self.noted(&search.driver, found)
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(search) = self.search(context).await? else { return Ok(None) };
        if self.kept.get(&(context.repository.clone(), digest.clone())).is_some()
            && let Some(store) = search.driver.content_store()
            && let Ok(Some(blob)) = store.directory.open(digest).await
        {
            return Ok(Some(SourceBlob::InPlace(blob)));
        }
        let look = |image| blob(search.driver.clone(), image, digest.clone());
        let found = self.first(&search, context, digest, look).await;
        self.noted(&search.driver, found)
    }

    async fn repositories_with(&self, like: &RepositoryName, digest: &Digest) -> Vec<RepositoryName> {
        let Ok(driver) = self.current.driver().await else { return Vec::new() };
        let Some(store) = driver.content_store() else { return Vec::new() };
        let Some((registry, _)) = like.as_str().split_once('/') else { return Vec::new() };
        let paths = store.sources(digest).await;
        paths.iter().filter_map(|path| RepositoryName::parse(&format!("{registry}/{path}")).ok()).collect()
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        let Some(search) = self.search(context).await? else { return Ok(None) };
        let list = self.noted(&search.driver, self.lists.list(&search.driver).await)?;
        Ok(search.tags(&list.images()?))
    }

    async fn repositories(&self, principal: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        if self.share.excludes(principal) {
            return Ok(Vec::new());
        }
        let driver = self.current.driver().await?;
        let list = self.noted(&driver, self.lists.list(&driver).await)?;
        Ok(self.listed(principal, &list.images()?, driver.traits().names_local))
    }

    async fn status(&self) -> SourceStatus {
        let driver = match self.current.driver().await {
            Ok(driver) => driver,
            Err(error) => {
                let description = self.traits.label.clone();
                return SourceStatus {
                    description,
                    images: None,
                    problem: Some(error.to_string()),
                    note: None,
                };
            }
        };
        let listed = self.noted(&driver, self.lists.list(&driver).await);
        let EngineTraits { description, names_local, .. } = driver.traits().clone();
        let (known, late) =
            listed.as_ref().map_or((None, None), |list| (list.known.as_deref(), list.late.clone()));
        let images = known.unwrap_or_default();
        let notes = driver.notes(images).into_iter().chain(self.hidden.notes(images)).chain(late);
        let notes: Vec<_> = notes.collect();
        SourceStatus {
            description,
            images: known.map(|images| self.count_shared(images, names_local)),
            problem: listed.as_ref().err().map(ToString::to_string),
            note: (!notes.is_empty()).then(|| notes.join("; ")),
        }
    }
}

/// [`Driver::child`] as an owned future.
fn child<'a>(
    driver: Arc<dyn Driver>,
    image: Image,
    digest: Digest,
) -> BoxFuture<'a, Result<Option<Manifest>, SourceError>> {
    Box::pin(async move { driver.child(&image, &digest).await })
}

/// [`Driver::blob`] as an owned future.
fn blob<'a>(
    driver: Arc<dyn Driver>,
    image: Image,
    digest: Digest,
) -> BoxFuture<'a, Result<Option<SourceBlob>, SourceError>> {
    Box::pin(async move { Ok(driver.blob(&image, &digest).await?.map(SourceBlob::InPlace)) })
}

impl Engine {
    /// The names of containerd's images, each as the request with which it pulls one from a mirror, and its manifest.
    ///
    /// # Errors
    /// If the engine does not list them.
    pub async fn pulled_images(&self) -> Result<Vec<(RequestContext, Reference, Digest)>, SourceError> {
        let driver = self.current.driver().await?;
        let images = self.noted(&driver, self.lists.list(&driver).await)?.images()?;
        let tagged = Tagged::new(&images, driver.traits().names_local);
        let mut pulled = Vec::new();
        for image in images.iter() {
            for EngineName { repository, version } in image.parsed_names() {
                if self.share.allows(&tagged.ruled(&repository))
                    && let Some((host, path)) = repository.split_once('/')
                    && let Ok(path) = RepositoryName::parse(path)
                {
                    let context =
                        RequestContext { namespace: Some(host.into()), ..RequestContext::by_owner(&path) };
                    let name = match version {
                        Version::Tag(tag) => Reference::Tag(tag),
                        Version::Digest(digest) => Reference::Digest(digest),
                    };
                    pulled.push((context, name, image.id.clone()));
                }
            }
        }
        Ok(pulled)
    }

    /// Lists its containers, whichever images are shared. `known` is the last result.
    ///
    /// # Errors
    /// If the engine does not list them.
    pub async fn containers(&self, known: &ContainerList) -> Result<ContainerList, SourceError> {
        let driver = self.current.last_driver().await?;
        let containers =
            driver.containers(&known.containers).await.inspect_err(|_| self.current.doubt(&driver))?;
        Ok(ContainerList { host_name: driver.traits().host_name.clone(), containers })
    }

    /// Whether it is a containerd whose blobs are read from its own files, so that a second copy is needless.
    pub async fn keeps_blobs(&self) -> bool {
        self.current.driver().await.is_ok_and(|driver| driver.content_store().is_some())
    }
}

#[async_trait]
impl LayerKeeper for Engine {
    async fn will_keep(&self, repository: &RepositoryName, manifest: &Digest, layer: &Digest) -> bool {
        let Ok(Some(search)) = self.search(&RequestContext::by_owner(repository)).await else { return false };
        let Some(store) = search.driver.content_store() else { return false };
        store.keeps(&search.repositories, manifest, layer).await
    }

    async fn open(&self, repository: &RepositoryName, layer: &Digest) -> Option<Blob> {
        let driver = self.current.driver().await.ok()?;
        let blob = driver.content_store()?.directory.open_unverified(layer).await.ok()??;
        self.kept.insert((repository.clone(), layer.clone()), ());
        Some(blob)
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Engine").field("label", &self.traits.label).finish_non_exhaustive()
    }
}
