//! The state files of a swarm member: its key, the token with the secret of its swarm, and the list of other members.
//!
//! A *rotation* replaces the secret. For a limited time, members that missed it can exchange the old secret for the new
//! one.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use dockless_runtime::{BoxFuture, Runtime, StateFile};
use dockless_transport::{Former, Member, NodeKey, SwarmToken as Token};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The maximum size of a file. A thousand members take about 300 KiB.
const FILE_BYTES_MAX: usize = 4 << 20;

/// The number of replaced secrets and keys that are remembered: enough for twenty years with one rotation a week.
const REPLACED_MAX: usize = 1_000;

/// The number of replaced secrets with which members can still get the current one.
const HONOURED_MAX: usize = 32;

/// The files of a member, in a directory that only the node's user may read.
#[derive(Clone)]
pub struct State {
    runtime: Runtime,
    directory: PathBuf,
    /// The files by name. Each is made once, so that it keeps its saves in order.
    files: Arc<Mutex<BTreeMap<String, StateFile<Vec<u8>>>>>,
}

/// A replaced secret, and the members that can exchange it for the current secret until `until_ms`.
#[derive(Serialize, Deserialize)]
pub struct FormerToken {
    token: String,
    members: Vec<String>,
    until_ms: u64,
}

/// One line of the file of members.
#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Remembered {
    node: String,
    name: String,
    accounts: bool,
    #[serde(default)]
    shares_accounts: bool,
    addresses: Vec<SocketAddr>,
    seen_ms: u64,
    #[serde(default)]
    met_ms: u64,
    #[serde(default)]
    session_ms: u64,
    #[serde(default)]
    idle: bool,
    #[serde(default)]
    is_cache: bool,
    #[serde(default)]
    uses_relay: bool,
    #[serde(default)]
    zone: String,
}

impl State {
    /// The files in `directory`.
    pub fn new(runtime: Runtime, directory: PathBuf) -> Self {
        Self { runtime, directory, files: Arc::default() }
    }

    /// The directory of blobs that are being received in pieces.
    pub fn pieces(&self) -> PathBuf {
        self.directory.join("pieces")
    }

    /// The key of this node. Created by the first call.
    pub async fn key(&self) -> io::Result<NodeKey> {
        if let Some(bytes) = self.read("node.key").await? {
            let seed = bytes.try_into().map_err(|_| {
                let file = self.directory.join("node.key");
                io::Error::new(ErrorKind::InvalidData, format!("{} is not a key of 32 bytes", file.display()))
            })?;
            return Ok(NodeKey::from_seed(seed));
        }
        self.new_key().await
    }

    /// Gives this node a new key. The old one is kept to sign the changes that were made with it.
    pub async fn replace_key(&self) -> io::Result<NodeKey> {
        let mut seeds = self.read("node.key").await?.unwrap_or_default();
        seeds.extend(self.read("retired.keys").await?.unwrap_or_default());
        // The file is a sequence of 32-byte seeds, the newest first.
        seeds.truncate(REPLACED_MAX * 32);
        self.write("retired.keys", seeds).await?;
        self.new_key().await
    }

    /// The keys that this node had before its present one.
    pub async fn retired_keys(&self) -> io::Result<Vec<NodeKey>> {
        let seeds = self.read("retired.keys").await?.unwrap_or_default();
        Ok(seeds.as_chunks().0.iter().copied().map(NodeKey::from_seed).collect())
    }

    async fn new_key(&self) -> io::Result<NodeKey> {
        let mut seed = [0; 32];
        self.runtime.entropy.fill(&mut seed);
        self.write("node.key", seed.to_vec()).await?;
        Ok(NodeKey::from_seed(seed))
    }

    /// The token of the swarm that this node has joined, if any.
    pub async fn token(&self) -> io::Result<Option<Token>> {
        let Some(bytes) = self.read("token").await? else { return Ok(None) };
        let token = String::from_utf8_lossy(&bytes).parse();
        token.map(Some).map_err(|error| io::Error::new(ErrorKind::InvalidData, format!("{error}")))
    }

    /// Stores the token of the swarm.
    pub async fn keep_token(&self, token: &Token) -> io::Result<()> {
        self.write("token", token.to_string().into_bytes()).await
    }

    /// Stores a replaced secret, and the ids of the members that may still get the new one with it.
    pub async fn keep_former(&self, token: &Token, members: Vec<String>, until_ms: u64) -> io::Result<()> {
        let mut replaced = self.replaced().await?;
        for (age, earlier) in replaced.iter_mut().enumerate() {
            // A member that is shut out now must not return with an even older secret.
            earlier.members.retain(|member| age < HONOURED_MAX && members.contains(member));
        }
        let former = FormerToken { token: token.to_string(), members, until_ms };
        replaced.insert(0, former);
        replaced.truncate(REPLACED_MAX);
        self.save("replaced", &replaced).await
    }

    /// All replaced secrets, the latest first. A damaged list is an error, because without the list an old secret could
    /// be accepted again.
    async fn replaced(&self) -> io::Result<Vec<FormerToken>> {
        let mut replaced: Vec<FormerToken> = match self.read("replaced").await? {
            Some(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                let file = self.directory.join("replaced");
                let fix = "delete it and configure the current token";
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{} is damaged ({error}): {fix}", file.display()),
                )
            })?,
            None => Vec::new(),
        };
        // Data of protocol 1 has only the file `former`, with the latest entry.
        if let Some(latest) = self.load::<Option<FormerToken>>("former").await
            && replaced.iter().all(|known| known.token != latest.token)
        {
            replaced.insert(0, latest);
        }
        Ok(replaced)
    }

    /// Whether the secret of a token was replaced while this node was a member.
    pub async fn is_replaced(&self, token: &Token) -> io::Result<bool> {
        let replaced = self.replaced().await?;
        Ok(replaced
            .iter()
            .any(|former| former.token.parse::<Token>().is_ok_and(|old| old.secret == token.secret)))
    }

    /// Replaced secrets whose members can still get the secret of `successor`.
    pub async fn former(&self, now_ms: u64, successor: &Token) -> io::Result<Vec<Former>> {
        let replaced = self.replaced().await?.into_iter().take(HONOURED_MAX);
        let former = replaced.filter(|former| former.until_ms > now_ms).filter_map(|former| {
            let token: Token = former.token.parse().ok()?;
            let members = former.members.iter().filter_map(|member| member.parse().ok()).collect();
            Some(Former {
                secret: token.secret,
                members,
                excluded: Vec::new(),
                successor: successor.to_string(),
            })
        });
        Ok(former.filter(|former| former.secret != successor.secret).collect())
    }

    /// Stops exchanging replaced secrets for the current one, because the current secret may now belong to another
    /// swarm.
    pub async fn expire_former(&self) -> io::Result<()> {
        let mut replaced = self.replaced().await?;
        for former in &mut replaced {
            former.until_ms = 0;
        }
        self.save("replaced", &replaced).await
    }

    /// Reads an optional JSON file. A missing or damaged file gives the default.
    pub async fn load<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        let bytes = self.read(name).await.ok().flatten().unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Writes a file durably, as JSON. Of overlapping calls, the value of the latest stays.
    pub fn save(&self, name: &str, value: &impl Serialize) -> BoxFuture<'static, io::Result<()>> {
        match serde_json::to_vec(value) {
            Ok(bytes) => self.write(name, bytes),
            Err(error) => Box::pin(std::future::ready(Err(error.into()))),
        }
    }

    /// Deletes the secret and the other state of the swarm, but not the key of the node or the list of replaced
    /// secrets.
    pub async fn forget(&self) -> io::Result<()> {
        self.expire_former().await?;
        for name in ["token", "members", "former", "departed", "absent", "spread", "builds", "pair"] {
            self.remove(name).await?;
        }
        Ok(())
    }

    /// Whether there is a file of this name.
    pub async fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(self.read(name).await?.is_some())
    }

    /// Deletes a file durably, if it exists.
    pub async fn remove(&self, name: &str) -> io::Result<()> {
        self.file(name).remove_async(&self.runtime).await
    }

    /// Whether this node has had the cache role ever since it joined its swarm, so that it has no replicas. Stores the
    /// result for the next start.
    pub async fn is_pure_cache(&self, is_cache: bool) -> io::Result<bool> {
        let was_pure: bool = self.load("pure_cache").await;
        let is_pure = is_cache && (was_pure || self.read("members").await?.is_none());
        if is_pure != was_pure {
            self.save("pure_cache", &is_pure).await?;
        }
        Ok(is_pure)
    }

    /// The members of the last run. An unreadable file is ignored, so that the node can start.
    pub async fn members(&self) -> Vec<Member> {
        let bytes = self.read("members").await.ok().flatten().unwrap_or_default();
        parse_members(&bytes)
    }

    /// Stores the members for the next start.
    pub async fn keep_members(&self, members: &[Member]) -> io::Result<()> {
        let mut text = Vec::new();
        for member in members {
            let line = Remembered {
                node: member.node.to_string(),
                name: member.name.clone(),
                accounts: member.accounts,
                shares_accounts: member.shares_accounts,
                addresses: member.addresses.clone(),
                seen_ms: member.seen_ms,
                met_ms: member.met_ms,
                session_ms: member.session_ms,
                idle: member.idle,
                is_cache: member.is_cache,
                uses_relay: member.uses_relay,
                zone: member.zone.clone(),
            };
            text.extend(serde_json::to_vec(&line)?);
            text.push(b'\n');
        }
        self.write("members", text).await
    }

    fn file(&self, name: &str) -> StateFile<Vec<u8>> {
        let new = || StateFile::bytes(self.directory.join(name), FILE_BYTES_MAX).creating_directory();
        self.files.lock().entry(name.to_owned()).or_insert_with(new).clone()
    }

    async fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.file(name).load_async(&self.runtime).await
    }

    fn write(&self, name: &str, bytes: Vec<u8>) -> BoxFuture<'static, io::Result<()>> {
        self.file(name).save_async(&self.runtime, &bytes)
    }
}

/// Parses the file of members, without its damaged lines.
pub fn parse_members(bytes: &[u8]) -> Vec<Member> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let remembered = lines.filter_map(|line| serde_json::from_slice::<Remembered>(line).ok());
    let member = |line: Remembered| {
        let mut member = Member::new(line.node.parse().ok()?);
        member.name = line.name;
        member.accounts = line.accounts;
        member.addresses = line.addresses;
        member.seen_ms = line.seen_ms;
        member.met_ms = line.met_ms;
        member.session_ms = line.session_ms;
        member.idle = line.idle;
        member.is_cache = line.is_cache;
        member.uses_relay = line.uses_relay;
        member.zone = line.zone;
        member.shares_accounts = line.shares_accounts;
        Some(member)
    };
    remembered.filter_map(member).collect()
}

/// Identifies a swarm until its next rotation, without revealing its secret.
pub fn fingerprint(token: &Token) -> String {
    hex::encode(&token.secret.derive("shared accounts")[..16])
}
