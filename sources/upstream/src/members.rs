//! Keeps the [`Servers`] of a guest those of its registry: it learns the members from each other. A guest reads there with
//! its clients' credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::RequestContext;
use dockless_http::{Client, TlsConfig};
use dockless_oci::{Digest, RepositoryName};
use dockless_rest::guests::{
    GREETING_PATH, Greeting, GuestStatus, KnownGuest, KnownMember, MemberOfGuest, PERMIT_HEADER, Welcome,
};
use dockless_runtime::{Lru, Runtime, StateFile, timeout};
use futures_util::FutureExt as _;
use futures_util::future::{Either, join_all, select_ok};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use parking_lot::Mutex;

use crate::error::{RequestError, UpstreamSetupError};
use crate::nearness::Reached;
use crate::servers::{Clients, Servers};
use crate::upstream::CLUSTER;

/// The number of members that a guest knows. A request is tried at each before it fails.
const MEMBERS_MAX: usize = 16;

/// The time limit for a greeting, with its handshake.
const WELCOME_MAX: Duration = Duration::from_secs(3);

/// The delay before the next address of a member is tried in parallel (RFC 8305, section 5).
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// The time limit for a permit. Without one, the blob comes from a member.
const PERMIT_MAX: Duration = Duration::from_secs(5);

/// More than the list of members needs.
const FILE_BYTES_MAX: usize = 1 << 20;

/// How long a client's credentials are used for its repository: as long as a token usually lasts.
const LOGIN_HOLDS: Duration = Duration::from_secs(15 * 60);

/// The number of repositories for which credentials are remembered.
const LOGINS_MAX: usize = 1_000;

/// The members of a guest's swarm or cluster.
pub struct Members {
    runtime: Runtime,
    servers: Arc<Servers>,
    /// The addresses in the token.
    seeds: Vec<String>,
    file: StateFile<Vec<KnownMember>>,
    status: Mutex<GuestStatus>,
    /// The content of the file. Locked during a greeting.
    saved: tokio::sync::Mutex<Vec<KnownMember>>,
    /// The `Authorization` that a member last accepted for each repository, and when.
    logins: Lru<String, (HeaderValue, Duration)>,
}

impl Members {
    /// Does not connect yet. `file` keeps the members for the next start. No request is sent once `is_replaced` is set.
    ///
    /// # Errors
    /// If no address of a member is known.
    pub async fn open(
        runtime: Runtime,
        tls: TlsConfig,
        seeds: Vec<String>,
        file: PathBuf,
        is_replaced: Arc<std::sync::atomic::AtomicBool>,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let file = StateFile::<Vec<KnownMember>>::json(file, FILE_BYTES_MAX);
        let known = file.load_async(&runtime).await.inspect_err(|error| {
            tracing::warn!(%error, "cannot read the remembered members; starting with those in the token");
        });
        let known = known.ok().flatten().unwrap_or_default();
        let addresses = known.iter().filter_map(|member| member.addresses.first()).chain(&seeds);
        let servers = Servers::of_guest(runtime.clone(), origins(addresses), &tls, is_replaced)?;
        servers.set_spare(spare_origins(known.iter()));
        let members = known.iter().map(|member| MemberOfGuest { member: member.clone(), reached: false });
        let status = Mutex::new(GuestStatus { members: members.collect(), ..GuestStatus::default() });
        Ok(Arc::new(Self {
            runtime,
            servers,
            seeds,
            file,
            status,
            saved: known.into(),
            logins: Lru::new(LOGINS_MAX),
        }))
    }

    /// Sends requests to the members that were last reached.
    #[must_use]
    pub fn servers(&self) -> Arc<Servers> {
        self.servers.clone()
    }

    /// The result of the last greeting.
    #[must_use]
    pub fn status(&self) -> GuestStatus {
        self.status.lock().clone()
    }

    /// The repository of a registry that the members mirror, if a client names one with `?ns=`.
    #[must_use]
    pub fn mirrored(&self, context: &RequestContext) -> Option<RepositoryName> {
        context.namespace.as_ref()?;
        let status = self.status.lock();
        let mut upstreams = status.members.iter().flat_map(|one| &one.member.upstreams);
        Some(upstreams.find_map(|upstream| dockless_fetch::public_name::named(upstream, context))?.repository)
    }

    /// A member has let a client with this `Authorization` pull from the repository that is cached as `copy`.
    pub fn note_login(&self, copy: &RepositoryName, authorization: &HeaderValue) {
        let Some(repository) = name_there(copy) else { return };
        let mut authorization = authorization.clone();
        authorization.set_sensitive(true);
        self.logins.insert(repository.to_owned(), (authorization, self.runtime.clock.monotonic()));
    }

    /// A member has let a client without credentials pull from it, so none are needed.
    pub fn note_public(&self, copy: &RepositoryName) {
        if let Some(repository) = name_there(copy) {
            self.logins.remove(&repository.to_owned());
        }
    }

    /// The `Authorization` for a repository, by its name at the members.
    pub(crate) fn login(&self, repository: &str) -> Option<HeaderValue> {
        let (authorization, at) = self.logins.get(&repository.to_owned())?;
        (self.runtime.clock.monotonic() < at + LOGIN_HOLDS).then_some(authorization)
    }

    /// The permit for a blob of the repository that is cached as `copy`; `None` if no member gives one.
    pub async fn permit(&self, copy: &RepositoryName, digest: &Digest) -> Option<String> {
        let repository = name_there(copy)?;
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        headers.extend(self.login(repository).map(|login| (header::AUTHORIZATION, login)));
        let target = format!("/v2/{repository}/blobs/{digest}");
        let asking = self.servers.send(&Method::GET, &target, &headers, Either::Left(Bytes::new()));
        let answer = timeout(&*self.runtime.clock, PERMIT_MAX, asking).await.ok()?.ok()?;
        Some(answer.headers().get(PERMIT_HEADER)?.to_str().ok()?.to_owned())
    }

    /// Greets all known members and those that they name. Returns other guests; `None` if no member answers.
    pub async fn greet(&self, addresses: Vec<SocketAddr>) -> Option<Vec<KnownGuest>> {
        let mut saved = self.saved.lock().await;
        let body = Bytes::from(serde_json::to_vec(&Greeting { addresses }).ok()?);
        let known: Vec<KnownMember> = self.status().members.into_iter().map(|one| one.member).collect();
        let places = known.iter().map(|member| &member.addresses).chain([&self.seeds]);
        let mut first = join_all(places.map(|addresses| self.greet_at(addresses, &body))).await;
        if let Err(replaced) = self.servers.check_token() {
            first = vec![Err(replaced)];
        }
        let problems: BTreeSet<String> =
            first.iter().filter_map(|answer| Some(format!("a member {}", answer.as_ref().err()?))).collect();
        let mut welcomes: Vec<Welcome> = first.into_iter().flatten().collect();
        if welcomes.is_empty() {
            let mut status = self.status.lock();
            status.members.iter_mut().for_each(|member| member.reached = false);
            status.problem = Some(Vec::from_iter(problems).join("; "));
            return None;
        }
        let mut new = merge(&welcomes);
        new.retain(|one| !one.reached && known.iter().all(|old| old.id != one.member.id));
        let second = join_all(new.iter().map(|one| self.greet_at(&one.member.addresses, &body))).await;
        welcomes.extend(second.into_iter().flatten());
        let members = merge(&welcomes);
        self.servers.contact.reached();
        self.order(&members);
        let mut list: Vec<KnownMember> = members.iter().map(|one| one.member.clone()).collect();
        list.sort_by(|one, other| one.id.cmp(&other.id));
        *self.status.lock() = GuestStatus { members, ..GuestStatus::default() };
        if list != *saved {
            match self.file.save_async(&self.runtime, &list).await {
                Ok(()) => *saved = list,
                Err(error) => {
                    tracing::warn!(%error, "cannot remember the members; retrying after the next greeting")
                }
            }
        }
        let guests = welcomes.into_iter().flat_map(|welcome| welcome.guests);
        Some(
            guests.map(|guest| (guest.id.clone(), guest)).collect::<BTreeMap<_, _>>().into_values().collect(),
        )
    }

    /// The nearest members are asked first, and those that did not answer last.
    fn order(&self, members: &[MemberOfGuest]) {
        let answered = members.iter().filter(|one| one.reached);
        let answered =
            answered.filter_map(|one| Some((origin(one.member.addresses.first()?)?, &one.member.zone)));
        let answered = Vec::from_iter(answered);
        let candidates = answered.iter().map(|(origin, zone)| Reached { origin, zone });
        let preferred = self.servers.nearness.preferred(candidates.collect());
        let unreached = reached(members, false);
        let mut others = reached(members, true);
        others.retain(|origin| !preferred.contains(origin));
        others.extend(unreached.iter().cloned());
        *self.servers.unreached.lock() = unreached;
        self.servers.replace(preferred, others);
        self.servers.set_spare(spare_origins(members.iter().map(|one| &one.member)));
    }

    /// The welcome from the first of `addresses` that answers, which then is the first address of its member.
    async fn greet_at(&self, addresses: &[String], body: &Bytes) -> Result<Welcome, RequestError> {
        let (clock, Clients { pooled, unpooled }) = (&*self.runtime.clock, &self.servers.clients());
        let attempts = addresses.iter().zip(0_u32..).map(|(address, place)| {
            let greeting = move |client: &Client| {
                client.request(Method::POST, format!("https://{address}{GREETING_PATH}")).body(body.clone())
            };
            async move {
                clock.sleep(NEXT_AFTER * place).await;
                self.servers.check_token()?;
                let sent_at = clock.monotonic();
                let mut answer = pooled.send(greeting(pooled)).await?;
                if let Some(origin) = origin(address) {
                    self.servers.nearness.note_response(&origin, clock.monotonic().saturating_sub(sent_at));
                }
                if answer.status() != StatusCode::OK {
                    // Only a handshake can prove that the token was replaced.
                    answer = unpooled.send(greeting(unpooled)).await?;
                }
                if answer.status() != StatusCode::OK {
                    return Err(RequestError::Status(answer.status()));
                }
                let mut welcome: Welcome =
                    serde_json::from_slice(&answer.bytes().await?).map_err(RequestError::InvalidWelcome)?;
                welcome.own.addresses.retain(|other| other != address);
                welcome.own.addresses.insert(0, address.clone());
                Ok(welcome)
            }
            .boxed()
        });
        let attempts: Vec<_> = attempts.collect();
        if attempts.is_empty() {
            return Err(RequestError::Timeout(Duration::ZERO));
        }
        let first = timeout(clock, WELCOME_MAX, select_ok(attempts)).await;
        Ok(first.map_err(|_| RequestError::Timeout(WELCOME_MAX))??.0)
    }
}

/// The members that have answered, and then those that they name.
fn merge(welcomes: &[Welcome]) -> Vec<MemberOfGuest> {
    let answered = welcomes.iter().map(|welcome| (&welcome.own, true));
    let named = welcomes.iter().flat_map(|welcome| &welcome.members).map(|member| (member, false));
    let mut members: Vec<MemberOfGuest> = Vec::new();
    for (member, reached) in answered.chain(named) {
        let is_new = members.iter().all(|known| known.member.id != member.id);
        if is_new && members.len() < MEMBERS_MAX && !member.addresses.is_empty() {
            members.push(MemberOfGuest { member: member.clone(), reached });
        }
    }
    members
}

/// The origins of the members that were reached, or of the others.
fn reached(members: &[MemberOfGuest], is_reached: bool) -> Vec<String> {
    origins(
        members.iter().filter(|one| one.reached == is_reached).filter_map(|one| one.member.addresses.first()),
    )
}

/// The other addresses of the members, one of which may work after this machine has changed its network.
fn spare_origins<'a>(members: impl Iterator<Item = &'a KnownMember>) -> Vec<String> {
    origins(members.flat_map(|member| member.addresses.iter().skip(1)))
}

fn origins<'a>(addresses: impl Iterator<Item = &'a String>) -> Vec<String> {
    addresses.filter_map(|address| origin(address)).collect()
}

fn origin(address: &str) -> Option<String> {
    Servers::origin(&format!("https://{address}"))
}

fn name_there(copy: &RepositoryName) -> Option<&str> {
    copy.as_str().strip_prefix(CLUSTER)?.strip_prefix('/')
}
