//! Finds the images of the registry that the containers of its machines were made from.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dockless_contents::Contents;
use dockless_fetch::Fetcher;
use dockless_local::fleet::{ContainerGroup, Fleet, Machine, Report, Reported, digests_of};
use dockless_local::{Error, Fetch, LocalStorage};
use dockless_meta::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, timeout};
use futures_util::{StreamExt as _, stream};

/// The number of repositories in which one digest is looked for.
const REPOSITORIES_MAX: usize = 1_000;

/// The number of repositories that the report of a guest may keep images in. It bounds the size of its file.
const PERMITTED_MAX: usize = 4_000;

/// How many repositories a member of a swarm looks up at once, and for how long in all.
const LOOKUPS_AT_ONCE: usize = 16;
const LOOKUPS_WITHIN: Duration = Duration::from_secs(15);

/// Decides whether a caller sees the images of a repository.
type IsVisible<'a> = &'a (dyn Fn(&RepositoryName) -> bool + Sync);

/// An image that has containers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunningImage {
    /// `None` if the registry does not have the image, or the caller does not see it.
    pub repository: Option<RepositoryName>,
    /// The machines' name for it, if it has no `repository`.
    pub name: Option<Box<str>>,
    /// The tag by which the containers were created.
    pub tag: Option<Tag>,
    pub digest: Digest,
    /// Whether that tag has another image now, or none.
    pub has_moved: bool,
}

/// Some containers of an image on a machine.
#[derive(Clone, Debug)]
pub struct Place {
    pub reported: Reported,
    group: usize,
}

impl Place {
    #[must_use]
    pub fn containers(&self) -> &ContainerGroup {
        &self.reported.machine.groups[self.group]
    }
}

/// What runs where.
#[derive(Default)]
pub struct RunningList {
    pub images: BTreeMap<RunningImage, Vec<Place>>,
    /// Why images of the registry may be listed without their repository.
    pub gaps: Vec<String>,
}

/// The containers of all machines, as images of the registry.
pub struct RunningImages {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) contents: Arc<Contents>,
}

impl RunningImages {
    /// The reports themselves.
    #[must_use]
    pub fn fleet(&self) -> &Fleet {
        &self.local.fleet
    }

    /// Takes a report. `may_pull` is set unless the sender may pull all images.
    pub fn note<'a>(
        &'a self,
        report: Report,
        may_pull: Option<IsVisible<'a>>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(may_pull) = may_pull else { return self.fleet().note(Machine::new(report, None)).await };
            let view = self.local.view()?;
            let groups = report.groups.clone();
            let list = move || -> Result<_, Error> {
                let mut repositories = BTreeSet::new();
                for group in &groups {
                    repositories.extend(group.named_repositories());
                    repositories.extend(manifests_of(&view, group)?.into_keys());
                }
                Ok(repositories)
            };
            let repositories = self.local.runtime.blocking("find running images", list).await??;
            let permitted = repositories.into_iter().filter(may_pull).take(PERMITTED_MAX).collect();
            self.fleet().note(Machine::new(report, Some(permitted))).await
        })
    }

    /// Lists each container once, under the repository that it was created from if that is visible.
    pub fn list<'a>(&'a self, is_visible: IsVisible<'a>) -> BoxFuture<'a, Result<RunningList, Error>> {
        Box::pin(async move {
            self.fleet().refresh().await?;
            let machines = self.fleet().machines()?;
            let alike = self.local.runtime.blocking("group containers", move || by_image(machines)).await?;
            let gaps = self.gather(&alike, is_visible).await?;
            let view = self.local.view()?;
            let resolve = move || -> Result<Vec<_>, Error> {
                alike
                    .into_iter()
                    .map(|places| Ok((candidates(&view, places[0].containers())?, places)))
                    .collect()
            };
            let mut list = RunningList { gaps, ..RunningList::default() };
            for (mut candidates, places) in
                self.local.runtime.blocking("find running images", resolve).await??
            {
                candidates.retain(|image| image.repository.as_ref().is_none_or(is_visible));
                for place in places {
                    let machine = &place.reported.machine;
                    let is_kept = |image: &&RunningImage| {
                        image.repository.as_ref().is_none_or(|name| machine.may_keep(name))
                    };
                    if let Some(image) = candidates.iter().find(is_kept) {
                        list.images.entry(image.clone()).or_default().push(place);
                    }
                }
            }
            Ok(list)
        })
    }

    /// In a swarm, fetches the tags and manifests that the names of containers lead to. Returns what has failed.
    async fn gather(&self, alike: &[Vec<Place>], is_visible: IsVisible<'_>) -> Result<Vec<String>, Error> {
        if self.local.view()?.member()?.is_none() {
            return Ok(Vec::new());
        }
        let mut named = BTreeMap::<RepositoryName, BTreeSet<Reference>>::new();
        for group in alike.iter().map(|places| places[0].containers()) {
            for repository in group.named_repositories() {
                if is_visible(&repository) && !self.fetcher.sources.is_mirrored(&repository) {
                    let digests = group.digests.iter().cloned().map(Reference::Digest);
                    named
                        .entry(repository)
                        .or_default()
                        .extend(digests.chain(group.tag().map(Reference::Tag)));
                }
            }
        }
        let mut lookups = Vec::new();
        for (repository, references) in &named {
            lookups.push(async move {
                let failure = self.gather_images(repository, references).await.err();
                failure.map(|error| format!("{repository}: {error}"))
            });
        }
        let looking_up = stream::iter(lookups).buffer_unordered(LOOKUPS_AT_ONCE).collect::<Vec<_>>();
        Ok(match timeout(&*self.local.runtime.clock, LOOKUPS_WITHIN, looking_up).await {
            Ok(failures) => failures.into_iter().flatten().collect(),
            Err(_) => vec!["not all repositories were looked up in time".to_owned()],
        })
    }

    async fn gather_images(
        &self,
        repository: &RepositoryName,
        references: &BTreeSet<Reference>,
    ) -> Result<(), Error> {
        match self.contents.repository(repository).await.and_then(|checked| checked.complete()) {
            Err(Error::NameUnknown) => return Ok(()),
            listed => drop(listed?),
        }
        let fetcher: Arc<dyn Fetch> = self.fetcher.clone();
        for reference in references {
            let view = self.local.view()?;
            let image = match reference {
                Reference::Tag(tag) => view.tag(repository, tag)?,
                Reference::Digest(digest) if view.tags_of(repository, digest, 1)?.is_empty() => {
                    view.change(repository, reference)?.and_then(|change| change.target)
                }
                Reference::Digest(digest) => Some(digest.clone()),
            };
            drop(view);
            if let Some(image) = image {
                self.local.fetch_manifests_of(&fetcher, repository, &image).await?;
            }
        }
        Ok(())
    }

    /// The machines on which a manifest runs, and their containers of it.
    pub async fn places_of(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<Vec<Place>, Error> {
        self.fleet().load().await?;
        if self.fleet().is_empty()? {
            return Ok(Vec::new());
        }
        let digests = self.digests_of(repository, manifest)?;
        let mut places = places(self.fleet().machines_with(repository, &digests)?);
        places.retain(|place| place.containers().digests.iter().any(|digest| digests.contains(digest)));
        Ok(places)
    }

    /// The digests by which an engine may know a manifest, as far as this node has its parts.
    pub fn digests_of(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<BTreeSet<Digest>, Error> {
        digests_of(&self.local.view()?, repository, manifest)
    }

    /// Fails with [`Error::Running`] if deleting a tag, a manifest or the whole repository would take an image away from
    /// its containers.
    pub fn check_deletion<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.fleet().refresh_own().await?;
            if self.fleet().is_empty()? {
                return Ok(());
            }
            let places = match reference {
                Some(reference) => self.places_that_need(repository, reference).await?,
                None => {
                    let mut list = self.list(&|name| name == repository).await?;
                    if let Some(gap) = list.gaps.pop() {
                        return Err(Error::Unavailable(format!(
                            "it is unknown whether its images run: {gap}"
                        )));
                    }
                    list.images.retain(|image, _| image.repository.is_some());
                    list.images.into_values().flatten().collect()
                }
            };
            match machine_names(&places).len() {
                0 => Ok(()),
                machines => Err(Error::Running(machines)),
            }
        })
    }

    async fn places_that_need(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Vec<Place>, Error> {
        if self.local.view()?.member()?.is_some() && !self.fetcher.sources.is_mirrored(repository) {
            // A member that is cut off may still delete, by what it knows.
            let _ = self.gather_images(repository, &[reference.clone()].into()).await;
        }
        let tag = match reference {
            Reference::Tag(tag) => tag,
            Reference::Digest(digest) => {
                let is_here = self.local.view()?.manifest_head(repository, digest)?.is_some();
                return if is_here { self.places_of(repository, digest).await } else { Ok(Vec::new()) };
            }
        };
        let Some(image) = self.local.view()?.tag(repository, tag)? else { return Ok(Vec::new()) };
        let mut places = self.places_of(repository, &image).await?;
        // Another tag keeps the image, so only the containers of this tag lose anything.
        if self.local.view()?.tags_of(repository, &image, 2)?.len() > 1 {
            places.retain(|place| place.containers().tag().as_ref() == Some(tag));
        }
        Ok(places)
    }
}

/// The name of each machine among `places`, sorted.
#[must_use]
pub fn machine_names(places: &[Place]) -> Vec<String> {
    let machines = places.iter().map(|place| (&place.reported.machine.name, place.reported.machine.id));
    BTreeSet::from_iter(machines).into_iter().map(|(name, _)| name.to_string()).collect()
}

fn places(machines: Vec<Reported>) -> Vec<Place> {
    let of_machine = |reported: Reported| {
        (0..reported.machine.groups.len()).map(move |group| Place { reported: reported.clone(), group })
    };
    machines.into_iter().flat_map(of_machine).collect()
}

/// Puts the containers together that have the same name and digests of their image.
fn by_image(machines: Vec<Reported>) -> Vec<Vec<Place>> {
    let places = places(machines);
    let mut alike = HashMap::<_, Vec<Place>>::new();
    for place in &places {
        let ContainerGroup { image, digests, .. } = place.containers();
        alike.entry((image, digests)).or_default().push(place.clone());
    }
    alike.into_values().collect()
}

/// The repositories that have the image of some containers, each with its manifest.
fn manifests_of(view: &View, group: &ContainerGroup) -> Result<BTreeMap<RepositoryName, Digest>, Error> {
    let mut found = BTreeMap::new();
    for digest in &group.digests {
        for repository in view.manifest_holders(digest, REPOSITORIES_MAX)? {
            found.entry(repository).or_insert_with(|| digest.clone());
        }
    }
    for config in &group.digests {
        let mut repositories = view.blob_holders(config, None, REPOSITORIES_MAX)?;
        // A member of a swarm may have a manifest without its blobs.
        repositories.extend(group.named_repositories());
        for repository in repositories {
            if let Some(manifest) = view.referenced_by(&repository, config)? {
                found.entry(repository).or_insert(manifest);
            }
        }
    }
    Ok(found)
}

/// The images that some containers may be listed under, the best first. The last one has no repository.
fn candidates(view: &View, group: &ContainerGroup) -> Result<Vec<RunningImage>, Error> {
    let named = group.named_repositories();
    let mut images = Vec::new();
    for (repository, mut digest) in manifests_of(view, group)? {
        let tag = if named.contains(&repository) { group.tag() } else { None };
        let mut has_moved = tag.is_some();
        if let Some(tag) = &tag
            && let Some(current) = view.tag(&repository, tag)?
            && digests_of(view, &repository, &current)?.iter().any(|part| group.digests.contains(part))
        {
            digest = current;
            has_moved = false;
        }
        images.push(RunningImage { repository: Some(repository), name: None, tag, digest, has_moved });
    }
    images.sort_by_key(|image| !image.repository.as_ref().is_some_and(|name| named.contains(name)));
    images.extend(group.digests.first().map(|digest| RunningImage {
        repository: None,
        name: Some(group.image.clone()),
        tag: None,
        digest: digest.clone(),
        has_moved: false,
    }));
    Ok(images)
}
