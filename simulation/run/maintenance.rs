//! The steps of the operator: machines join and go, and disks are replaced. Nobody pulls before a disk is destroyed,
//! because a pull makes a further copy.

use std::time::Duration;

use dockless_meta::UnusedCause;
use dockless_oci::RepositoryName;
use dockless_oci::manifest::ReferenceKind;

use super::Run;
use crate::Checked;
use crate::census::Census;
use crate::change::{Change, Upload};
use crate::host::Host;
use crate::observation::Seen;
use crate::plan::{APP, Action, Fault, HOME, Kind, Logins};
use crate::reached::Rare;

impl Run {
    pub(super) async fn join(&mut self, at: usize, own_image: Option<usize>) -> Checked {
        Rare::LaterJoin.note();
        self.calm().await?;
        let (host, setup) = (self.group.host(at), &self.group.setup);
        // A cluster takes only empty nodes, and members with logins ignore pushes that were made without one.
        let may_bring = setup.kind == Kind::Swarm && setup.logins == Logins::Never;
        // Which of two images would keep the tag is left open, so only one machine brings any.
        if let Some(image) = own_image.filter(|_| may_bring && !self.has_joined_with_images) {
            Rare::JoinWithImages.note();
            self.has_joined_with_images = true;
            host.start().await?;
            let push = Change::Push { repository: HOME, tag: "v1", image, upload: Upload::Whole };
            self.history.record(None, push, &self.users.change(host, push).await);
        }
        self.group.join(at).await?;
        self.heal_faults().await
    }

    pub(super) async fn maintain(&mut self, at: usize, action: Action) -> Checked {
        let is_possible = match action {
            Action::Leave => self.group.can_spare(),
            Action::Restore => self.group.can_restore(at),
            Action::Exclude => self.group.setup.kind == Kind::Swarm,
            _ => true,
        };
        if !is_possible {
            return Ok(());
        }
        self.group.repair().await?;
        match action {
            Action::BackUp => return self.calm().await.and(self.group.back_up(at).await),
            Action::Leave => {
                self.calm().await?;
                self.group.leave(at).await?;
            }
            Action::ReplaceDisks { count, is_forgotten_first, hindrance } => {
                Rare::DisksReplacedInTurn.note_if(count > 1);
                let members = Vec::from_iter(self.group.numbers());
                let in_turn = members.iter().cycle().skip_while(|number| **number != at).take(count);
                let mut follows_storage_member = false;
                for number in in_turn {
                    // A cache has no share to wait for.
                    let is_storage = !self.group.setup.is_cache(*number);
                    if std::mem::replace(&mut follows_storage_member, is_storage)
                        && self.turn.is_multiple_of(2)
                    {
                        self.group.await_readiness().await?;
                    } else {
                        self.group.await_safety(*number).await?;
                    }
                    self.group.replace_disk(*number, is_forgotten_first).await?;
                    if let Some(fault) =
                        hindrance.filter(|_| is_storage && self.group.setup.kind == Kind::Swarm)
                    {
                        self.hinder(*number, fault).await?;
                    }
                }
            }
            Action::Restore => {
                Rare::Restore.note();
                self.group.await_safety(at).await?;
                self.group.restore(at).await?;
                self.history.on_restore(at);
            }
            Action::PushAndLoseDisk(push) => self.push_and_lose_disk(at, push).await?,
            Action::Exclude => self.exclude(at).await?,
            Action::Damage(image) => self.damage(at, image).await?,
            _ => unreachable!("{action:?} is no step of the operator"),
        }
        self.forget_deleted_images().await;
        self.heal_faults().await
    }

    /// A fault hits a new member. Whenever it says that it is ready, each image must be on two disks.
    async fn hinder(&self, at: usize, fault: Fault) -> Checked {
        Rare::HinderedNewMember.note();
        self.group.world.clock.sleep(Duration::from_millis(500 * (self.turn as u64 % 5))).await;
        self.group.inflict(at, fault);
        self.wait(8).await;
        self.group.wires.change(|ways| ways.cuts.clear());
        // Longer than a member repeats a replica that fails before it turns to another.
        for pause in [1, 3, 150] {
            self.wait(pause).await;
            if self.group.says_ready(at).await {
                let census = Census::take(&self.group, &self.users.images, &self.scope);
                if let Some(image) = census.image_on_one_disk(&self.history) {
                    return Err(format!("a new member is ready too early: {image}"));
                }
            }
        }
        self.group.repair().await
    }

    /// An image whose last tag was deleted gets no new replicas, so it goes with the last member that has it. The single
    /// node then deletes it too.
    async fn forget_deleted_images(&self) {
        let Some(single) = self.single.as_ref().filter(|_| self.group.setup.kind == Kind::Swarm) else {
            return;
        };
        for &repository in self.scope.images.keys() {
            let name = RepositoryName::parse(repository).unwrap();
            let is_gone = |image: &usize| {
                let digest = &self.users.images[*image].manifest.digest;
                let lacks =
                    |host: &Host| host.view().unwrap().manifest_head(&name, digest).unwrap().is_none();
                let unused = single.host.view().unwrap().unused_since(ReferenceKind::Manifest, &name, digest);
                unused.unwrap().is_some_and(|unused| unused.cause == UnusedCause::Released)
                    && self.group.members().all(lacks)
            };
            // Each deletion may release a platform or a referrer.
            while let Some(image) = (0..self.users.images.len()).find(is_gone) {
                let deletion = Change::DeleteManifest { repository, image, by_rest: false };
                single.users.change(&single.host, deletion).await.expect(202);
            }
        }
    }

    /// A push that waits for a second copy survives the loss of the first.
    async fn push_and_lose_disk(&mut self, at: usize, push: Change) -> Checked {
        self.calm().await?;
        let response = self.users.change(self.group.host(at), push).await;
        self.check_acknowledgement(Some(at), push, &response)?;
        self.history.record(Some(at), push, &response);
        let setup = &self.group.setup;
        let waits = setup.kind == Kind::Cluster || self.group.acknowledge != Some(1) || setup.is_cache(at);
        if response.status == 201 && waits {
            Rare::DiskLostAfterPush.note();
            self.group.replace_disk(at, true).await?;
        }
        Ok(())
    }

    /// Nothing that is pushed to an excluded machine reaches the others. It is wiped afterwards, and joins again.
    async fn exclude(&mut self, at: usize) -> Checked {
        Rare::Exclusion.note();
        self.calm().await?;
        self.group.exclude(at).await?;
        let push = Change::Push { repository: APP, tag: "stolen", image: 0, upload: Upload::Whole };
        self.users.change(self.group.host(at), push).await;
        self.wait(20).await;
        for host in self.group.members() {
            if let Seen::Image(_) | Seen::Incomplete(_) = self.observer(host).pull(APP, "stolen").await? {
                return Err(format!("an excluded machine still pushes: {} has its tag", host.name()));
            }
        }
        self.group.destroy(at);
        self.group.join(at).await
    }

    /// A damaged layer is never served whole, and is replaced from another member.
    async fn damage(&mut self, at: usize, first_choice: usize) -> Checked {
        self.calm().await?;
        let (census, images) =
            (Census::take(&self.group, &self.users.images, &self.scope), &self.users.images);
        let is_redundant = |image: &usize| {
            let has_replicas = |tag: &&'static str| {
                let replicas = census.replicas(APP, tag, *image);
                replicas.contains(&at) && replicas.len() > 1
            };
            self.group.bucket.is_none()
                && self.scope.images.contains_key(APP)
                && crate::plan::TAGS.iter().any(has_replicas)
        };
        let Some(image) = (first_choice..images.len()).chain(0..first_choice).find(is_redundant) else {
            return Ok(());
        };
        let (host, layer) = (self.group.host(at), images[image].layers.last().unwrap());
        Rare::DamagedFile.note();
        // A running node has small blobs in memory.
        host.stop().await?;
        host.damage(layer);
        host.start().await?;
        self.group
            .eventually(async || {
                let seen = self.observer(host).pull(APP, images[image].manifest.digest.as_str()).await?;
                if seen == Seen::Image(image) && host.has_intact(layer) {
                    return Ok(());
                }
                Err(format!("a damaged file is not repaired: the image is {seen:?} at {}", host.name()))
            })
            .await
    }
}
