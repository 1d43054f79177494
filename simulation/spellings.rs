//! A swarm whose members have different settings, and clients that use every spelling of a name.
//!
//! A seed draws for each member whether it mirrors docker.io, has a login there, and has users of its own. Without a
//! mirror, the images of docker.io are imported at one member. Then anonymous clients pull at random members:
//!
//! - A spelling gives an image only if its full name does, and then it does, unless the member distrusts others.
//! - Only a member without users that has a private image by its own login or import gives it away.
//! - A mirror gives each public tag, whatever was pulled elsewhere.
//! - No ledger has a repository that nobody has pushed to, apart from the full names.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::RepositoryName;
use dockless_runtime::disk::write_file_durable;
use dockless_runtime::simulation::{Random, Simulation};
use dockless_testkit::{Image, ImageBuilder, Response};
use serde_json::Value;

use crate::Checked;
use crate::group::Group;
use crate::host::{Caller, Host, PORT, shown};
use crate::plan::{Kind, Setup};
use crate::reached::{self, Rare};
use crate::run::simulate;

const STEPS: usize = 30;

/// The last part of the address of docker.io.
const HUB: u8 = 60;

/// The user `you` with the password `password`.
const USERS: &[u8] = b"you:$2y$05$RrLK8L0CbxICgaGDVH/y8eKnM1/SD8.OlRyHv/jXn0ECr.j.kAzl.\n";

/// What everybody may pull at a member with users. It has the short name of the private image.
const PUBLIC_AT_MEMBERS: &str = "['*/*', 'docker.io/library/*']";

/// The repositories of docker.io.
const PUBLIC: &str = "library/app";
const PRIVATE: &str = "you/private";

/// Longer than a member reuses an answer of the others.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Upstream {
    None,
    Anonymous,
    WithLogin,
}

#[derive(Clone, Copy, Debug)]
struct MemberSettings {
    upstream: Upstream,
    has_users: bool,
}

struct MixedSwarm {
    group: Group,
    settings: Vec<MemberSettings>,
    _hub: Host,
}

/// The image of a repository of docker.io.
fn image_of(path: &str) -> Image {
    ImageBuilder::new(if path == PUBLIC { 1 } else { 2 }).build()
}

/// Returns the names of the rare states that it has reached.
pub(crate) fn run(seed: u64) -> Checked<Vec<String>> {
    simulate(seed, async move |simulation| {
        let _logging = crate::seeds::log_to_test(simulation);
        let mut random = Random::new(seed);
        let upstreams = [Upstream::None, Upstream::None, Upstream::Anonymous, Upstream::WithLogin];
        let is_imported = random.one_in(3);
        let mut settings = Vec::new();
        for _ in 0..2 + random.below(3) {
            let upstream = if is_imported { Upstream::None } else { *random.pick(&upstreams) };
            settings.push(MemberSettings { upstream, has_users: random.one_in(3) });
        }
        let shown = format!("{settings:?}");
        let swarm = MixedSwarm::form(simulation, seed, settings).await?;
        swarm.pull_at_random(&mut random).await.map_err(|failure| format!("{failure}: {shown}"))?;
        Ok(reached::names())
    })
}

impl MixedSwarm {
    async fn form(simulation: &Simulation, seed: u64, settings: Vec<MemberSettings>) -> Checked<Self> {
        let group = Group::found(simulation, &Setup::plain(Kind::Swarm, settings.len(), 2), seed, "").await?;
        let hub = Host::new(&group.world, &group.wires, HUB, seed);
        hub.configuration.replace(format!("http.public_url = 'http://{}:{PORT}'\n", hub.name()));
        add_users(&hub, "['library/*']");
        hub.start().await?;
        for path in [PUBLIC, PRIVATE] {
            push(&hub, path, "1", &image_of(path)).await?;
        }
        group.host(0).stop().await?;
        for (number, MemberSettings { upstream, has_users }) in settings.iter().enumerate() {
            let host = group.host(number);
            if *has_users {
                add_users(host, PUBLIC_AT_MEMBERS);
            }
            let address = format!("[[upstream]]\naddress = 'docker.io=http://{}:{PORT}'\n", hub.name());
            host.configuration.borrow_mut().push_str(&match upstream {
                Upstream::None => String::new(),
                Upstream::Anonymous => address,
                Upstream::WithLogin => address + "username = 'you'\npassword = 'password'\n",
            });
            match number {
                0 => host.start().await?,
                _ => group.begin_join(number).await?,
            }
        }
        let swarm = Self { group, settings, _hub: hub };
        swarm.meet().await?;
        Ok(swarm)
    }

    /// Waits until all members are connected. Replicas are no concern: a member with users takes none from an open one.
    async fn meet(&self) -> Checked {
        let are_connected = async || {
            for host in self.group.members() {
                let status = host.must("GET", "swarm", Value::Null).await?;
                let members = status["members"].as_array().cloned().unwrap_or_default();
                if members.iter().filter(|one| one["connected"] == true).count() + 1 != self.settings.len() {
                    return Err(format!("the members do not find each other: {} has {status}", host.name()));
                }
            }
            Ok(())
        };
        self.group.eventually(are_connected).await?;
        self.group.world.clock.sleep(PAUSE).await;
        Ok(())
    }

    async fn pull_at_random(&self, random: &mut Random) -> Checked {
        let has_mirror = self.settings.iter().any(|one| one.upstream != Upstream::None);
        let importer = random.below(self.settings.len());
        for path in [PUBLIC, PRIVATE] {
            let full = format!("docker.io/{path}");
            if !has_mirror {
                push(self.group.host(importer), &full, "1", &image_of(path)).await?;
            }
            // The owners of some mirrors have pulled it.
            for (number, _) in self.mirrors() {
                if random.one_in(2) {
                    read(self.group.host(number), &Caller::Owner, &full, "manifests/1").await;
                }
            }
        }
        // An import at an open member is public, and a member with users passes on what it has received.
        let is_private = has_mirror || self.settings[importer].has_users;
        for _ in 0..STEPS {
            self.group.world.clock.sleep(PAUSE).await;
            let at = random.below(self.settings.len());
            if random.one_in(10) {
                self.group.host(at).stop().await?;
                self.group.host(at).start().await?;
                self.meet().await?;
                continue;
            }
            let path = *random.pick(&[PUBLIC, PRIVATE]);
            let MemberSettings { upstream, has_users } = self.settings[at];
            // A member with users takes no names from open ones, but any digest by its full name.
            let may_give_less = has_users && self.settings.iter().any(|other| !other.has_users);
            let is_served = self.pull_spelling(at, path, may_give_less, random).await?;
            Rare::ShortNameWithoutUpstream.note_if(is_served && has_mirror && upstream == Upstream::None);
            if path == PRIVATE && is_private && (has_users || upstream != Upstream::WithLogin) {
                Rare::PrivateImageBesideOpenMember.note_if(!has_users);
                if is_served {
                    return Err(format!("a member gives a private image away: {at}"));
                }
            }
            self.check_ledgers()?;
        }
        for (number, _) in self.mirrors() {
            let response = read(self.group.host(number), &Caller::Client(None), PUBLIC, "manifests/1").await;
            if response.status != 200 {
                return Err(format!("a pull has broken a mirror: {number} answers {}", shown(&response)));
            }
        }
        Ok(())
    }

    fn mirrors(&self) -> impl Iterator<Item = (usize, &MemberSettings)> {
        self.settings.iter().enumerate().filter(|(_, one)| one.upstream != Upstream::None)
    }

    /// Reads a part of an image by one spelling and by the full name. Returns whether that gives it.
    async fn pull_spelling(
        &self,
        at: usize,
        path: &str,
        may_give_less: bool,
        random: &mut Random,
    ) -> Checked<bool> {
        let (host, image) = (self.group.host(at), image_of(path));
        let official = path.trim_start_matches("library/");
        let (name, query) = random
            .pick(&[
                (path.to_owned(), ""),
                (official.to_owned(), ""),
                (path.to_owned(), "?ns=docker.io"),
                (format!("docker.io/{official}"), ""),
                (format!("index.docker.io/{path}"), ""),
                (format!("registry-1.docker.io/{path}"), ""),
            ])
            .clone();
        let layer = &image.layers[0];
        let (part, content) = random
            .pick(&[
                ("manifests/1".to_owned(), &image.manifest),
                (format!("manifests/{}", image.manifest.digest), &image.manifest),
                (format!("blobs/{}", layer.digest), layer),
            ])
            .clone();
        // A member without the upstream has only what a mirror has cached, and a layer may arrive between the two reads.
        let repository: RepositoryName = format!("docker.io/{path}").parse().unwrap();
        let has_layer =
            |host: &Host| host.view().unwrap().blob(&repository, &layer.digest).unwrap().is_some();
        let may_arrive = self.settings[at].upstream == Upstream::None
            && content.digest == layer.digest
            && !self.group.members().any(has_layer);
        let may_give_less = may_give_less || may_arrive;
        let spelled = read(host, &Caller::Client(None), &name, &format!("{part}{query}")).await;
        let full = read(host, &Caller::Client(None), &format!("docker.io/{path}"), &part).await;
        let is_served = full.body == content.bytes;
        let is_wrong = if spelled.body == content.bytes { !is_served } else { is_served && !may_give_less };
        if is_wrong {
            return Err(format!(
                "two spellings differ: {name}/{part}{query} at {at} is {}, and by its full name {}",
                shown(&spelled),
                shown(&full)
            ));
        }
        Ok(is_served)
    }

    fn check_ledgers(&self) -> Checked {
        let full_names = [PUBLIC, PRIVATE].map(|path| format!("docker.io/{path}"));
        for host in self.group.members() {
            let mut made = None;
            let mut look = |name: &RepositoryName, _| {
                if full_names.contains(&name.to_string()) {
                    return ControlFlow::Continue(());
                }
                made = Some(name.clone());
                ControlFlow::Break(())
            };
            host.view().unwrap().usages("", &mut look).unwrap();
            if let Some(name) = made {
                return Err(format!("a pull has made a repository: {name} at {}", host.name()));
            }
        }
        Ok(())
    }
}

/// Gives a stopped node the user `you`, who may do everything. Everybody may pull `public`.
fn add_users(host: &Host, public: &str) {
    write_file_durable(&**host.disk.borrow(), Path::new("/users"), USERS, false).unwrap();
    host.configuration.borrow_mut().push_str(&format!(
        "access.htpasswd = '/users'
         access.rules = [{{ users = ['you'], repositories = ['**'], actions = ['pull', 'push'] }},
                         {{ users = ['anonymous'], repositories = {public}, actions = ['pull'] }}]\n"
    ));
}

async fn read(host: &Host, caller: &Caller, name: &str, part: &str) -> Response {
    host.send(caller, "GET", &format!("/v2/{name}/{part}"), &[("accept", "*/*")], Bytes::new()).await
}

async fn push_blobs(host: &Host, name: &str, image: &Image) -> Checked {
    for blob in image.blobs() {
        let target = format!("/v2/{name}/blobs/uploads/?digest={}", blob.digest);
        created(&host.send(&Caller::Owner, "POST", &target, &[], blob.bytes.clone()).await)?;
    }
    Ok(())
}

async fn push(host: &Host, name: &str, reference: &str, image: &Image) -> Checked {
    push_blobs(host, name, image).await?;
    let (target, manifest) = (format!("/v2/{name}/manifests/{reference}"), &image.manifest);
    let headers = [("content-type", manifest.media_type.as_str())];
    created(&host.send(&Caller::Owner, "PUT", &target, &headers, manifest.bytes.clone()).await)
}

fn created(response: &Response) -> Checked {
    if response.status == 201 { Ok(()) } else { Err(format!("a push fails: {}", shown(response))) }
}

/// Seeds that no whole run has, without the cost of those runs.
#[test]
fn further_seeds_keep_the_promises_about_names() {
    for seed in 0..dockless_testkit::tier::count(4, 100) {
        assert_eq!(run(1_000_001 + seed).map(drop), Ok(()), "seed {seed}");
    }
}
