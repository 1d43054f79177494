//! `dockless client`: signed files of any kind in a registry.

mod address;
mod known;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::{Args, Subcommand};
use dockless_config::failure::{Exit, Failure};
use dockless_legacy::formats::files::{FileHasher, Item, Meta, Method as Encryption, fingerprint, verify};
use dockless_runtime::Runtime;
use dockless_runtime::disk::{Disk, DiskFile, OpenMode, write_all_at};
use futures_util::StreamExt as _;
use http::{Method, Request, header};
use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper::body::{Frame, Incoming};

use self::address::Address;
use self::known::Known;
use crate::admin_client::{AdminClient, Body};
use crate::terminal::output;

/// The largest list, key or signature.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// How much of a file is read at once.
const PIECE_BYTES: usize = 256 << 10;

/// `dockless client`.
#[derive(Args)]
#[command(after_help = "\
An address is `appv1#http://HOST:PORT/NAMESPACE/REPOSITORY`, or `imagev1#...`
for images of machines. The registry signs the list of the files. This command
remembers its key and the newest list, and refuses files that were changed or
are older than before.

  dockless client init
  dockless client add 'appv1#https://registry.lan:5000/team/tools'
  dockless client push 'appv1#https://registry.lan:5000/team/tools' app.jar linux/amd64
  dockless client pull 'appv1#https://registry.lan:5000/team/tools' app.jar linux/amd64")]
pub(crate) struct Client {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Subcommand)]
enum Commands {
    /// Create the file that stores the keys of registries
    Init,
    /// Remember a repository and its key
    Add(Repository),
    /// Forget a repository and its key
    Remove(Repository),
    /// List the files of a repository, or the repositories that are remembered
    List(List),
    /// Push a file
    Push(Push),
    /// Pull a file into this directory, as the registry stores it
    Pull(Named),
    /// Delete a file
    Delete(Named),
    /// Pull an encrypted file into this directory, decrypted
    Decrypt(Named),
}

#[derive(Args)]
struct Repository {
    /// `appv1#http://HOST:PORT/NAMESPACE/REPOSITORY`
    address: Address,
}

#[derive(Args)]
struct List {
    /// `appv1#http://HOST:PORT/NAMESPACE/REPOSITORY`
    address: Option<Address>,
}

#[derive(Args)]
struct Named {
    /// `appv1#http://HOST:PORT/NAMESPACE/REPOSITORY`
    address: Address,
    /// The file
    file: PathBuf,
    /// The platform that the file is for, such as `linux/amd64`
    platform: String,
}

#[derive(Args)]
struct Push {
    #[command(flatten)]
    named: Named,
    /// `rsa` to let the registry encrypt the file
    encryption: Option<String>,
}

impl Named {
    /// The name in the list.
    fn name(&self) -> Result<String, Failure> {
        let file = self.file.file_name().and_then(|name| name.to_str());
        let file =
            file.ok_or_else(|| Failure::usage(format!("`{}` has no name in UTF-8", self.file.display())))?;
        match self.platform.split('/').collect::<Vec<_>>().as_slice() {
            [os, architecture] if !os.is_empty() && !architecture.is_empty() => {
                Ok(format!("{os}/{architecture}/{file}"))
            }
            _ => Err(Failure::usage(format!("`{}` is no platform such as linux/amd64", self.platform))),
        }
    }
}

impl Client {
    /// Runs the command.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let runtime = Runtime::real();
        let mut known = Known::open(&*runtime.disk)?;
        match &self.command {
            Commands::Init => known.save(&*runtime.disk),
            Commands::Add(Repository { address }) => {
                let mut session = Session::open(&runtime, &mut known, address).await?;
                session.learn_key().await?;
                known.add(address);
                known.save(&*runtime.disk)
            }
            Commands::Remove(Repository { address }) => {
                if !known.remove(address) {
                    return Err(Failure {
                        exit: Exit::NotFound,
                        ..Failure::failed(format!("`{address}` is not known"))
                    });
                }
                known.save(&*runtime.disk)
            }
            Commands::List(List { address: None }) => known.addresses().try_for_each(output::line),
            Commands::List(List { address: Some(address) }) => {
                let meta = Session::open(&runtime, &mut known, address).await?.list().await?;
                known.save(&*runtime.disk)?;
                meta.items.iter().try_for_each(|item| output::line(&item.name))
            }
            Commands::Push(Push { named, encryption }) => {
                let method = match encryption.as_deref() {
                    None | Some("none") => "none",
                    Some("rsa") => "rsa",
                    Some(other) => return Err(Failure::usage(format!("`{other}` is not `rsa` or `none`"))),
                };
                let mut session = Session::open(&runtime, &mut known, &named.address).await?;
                session.push(&named.file, &named.name()?, method).await?;
                session.list().await?;
                known.save(&*runtime.disk)
            }
            Commands::Pull(named) => pull(&runtime, &mut known, named, false).await,
            Commands::Decrypt(named) => pull(&runtime, &mut known, named, true).await,
            Commands::Delete(named) => {
                let mut session = Session::open(&runtime, &mut known, &named.address).await?;
                session.delete(&named.name()?).await?;
                session.list().await?;
                known.save(&*runtime.disk)
            }
        }
    }
}

/// Writes a file into this directory once it is complete and has the hash in the list.
async fn pull(runtime: &Runtime, known: &mut Known, named: &Named, decrypted: bool) -> Result<(), Failure> {
    let name = named.name()?;
    let mut session = Session::open(runtime, known, &named.address).await?;
    let meta = session.list().await?;
    let item = meta.item(&name).map_err(|error| Failure::failed(error.to_string()))?.clone();
    let target = PathBuf::from(named.file.file_name().unwrap_or_default());
    session.fetch(&item, &target, decrypted && item.method == Encryption::Rsa).await?;
    known.save(&*runtime.disk)
}

/// A connection to the registry of a repository.
struct Session<'a> {
    runtime: &'a Runtime,
    known: &'a mut Known,
    address: &'a Address,
    client: AdminClient,
}

impl<'a> Session<'a> {
    async fn open(runtime: &'a Runtime, known: &'a mut Known, address: &'a Address) -> Result<Self, Failure> {
        let client = AdminClient::connect_remote(&address.remote).await?;
        Ok(Self { runtime, known, address, client })
    }

    /// Sends a request for a path in the repository.
    async fn request(
        &mut self,
        method: Method,
        path: &str,
        body: Option<(Body, u64, &str)>,
    ) -> Result<Incoming, Failure> {
        self.send(method, &format!("{}/{path}", self.address.path()), body).await
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<(Body, u64, &str)>,
    ) -> Result<Incoming, Failure> {
        let request = Request::builder().method(method).uri(path);
        let request = match body {
            None => request.body(Empty::new().map_err(|never| match never {}).boxed_unsync()),
            Some((body, length, encryption)) => request
                .header(header::CONTENT_LENGTH, length)
                .header("dockyard-encrypt-method", encryption)
                .body(body),
        };
        Ok(self.client.exchange(request).await?.into_body())
    }

    async fn get(&mut self, path: &str) -> Result<Bytes, Failure> {
        let body = self.request(Method::GET, path, None).await?;
        self.client.whole(body, ANSWER_BYTES_MAX).await
    }

    /// Asks for the pinned key, because members may have had different ones before they shared them.
    fn key_query(&self) -> String {
        self.known.key(self.address).map(|key| format!("?key={}", fingerprint(key))).unwrap_or_default()
    }

    /// The key of the namespace, which must not change; `None` if the namespace has no files yet.
    async fn learn_key(&mut self) -> Result<Option<String>, Failure> {
        let path = format!("{}{}", self.address.key_path(), self.key_query());
        let key = match self.send(Method::GET, &path, None).await {
            Ok(body) => self.client.whole(body, ANSWER_BYTES_MAX).await?,
            Err(failure) if failure.exit == Exit::NotFound => return Ok(None),
            Err(failure) => return Err(failure),
        };
        let key = String::from_utf8_lossy(&key).into_owned();
        if self.known.accept_key(self.address, &key) {
            return Ok(Some(key));
        }
        let message = format!("`{}` has another key than before: its files may be forged", self.address);
        let hint = format!("if the registry is a new one: dockless client remove '{}'", self.address);
        Err(Failure::failed(message).hint(hint))
    }

    /// The list of files, if it is genuine and not older than before.
    async fn list(&mut self) -> Result<Meta, Failure> {
        let Some(key) = self.learn_key().await? else { return Ok(Meta::default()) };
        let signature = format!("metasign{}", self.key_query());
        let (list, signature) = (self.get("meta").await?, self.get(&signature).await?);
        let meta = verify(&list, &signature, &key, self.known.updated(self.address));
        let meta = meta.map_err(|error| Failure::failed(error.to_string()))?;
        self.known.set_updated(self.address, &meta.updated);
        Ok(meta)
    }

    async fn push(&mut self, path: &Path, name: &str, encryption: &str) -> Result<(), Failure> {
        let failed =
            |error: std::io::Error| Failure::failed(format!("cannot read `{}`: {error}", path.display()));
        let file = self.runtime.disk.open(path, OpenMode::Read).map_err(failed)?;
        let size = file.stat().map_err(failed)?.size;
        let pieces = futures_util::stream::iter(pieces(file, size)).map(|piece| piece.map(Frame::data));
        let body = StreamBody::new(pieces).boxed_unsync();
        let answer = self.request(Method::PUT, name, Some((body, size, encryption))).await?;
        self.client.whole(answer, ANSWER_BYTES_MAX).await.map(drop)
    }

    async fn delete(&mut self, name: &str) -> Result<(), Failure> {
        let answer = self.request(Method::DELETE, name, None).await?;
        self.client.whole(answer, ANSWER_BYTES_MAX).await.map(drop)
    }

    /// Writes a file beside its final name, and gives it that once it is right.
    async fn fetch(&mut self, item: &Item, target: &Path, decrypted: bool) -> Result<(), Failure> {
        let failed =
            |error: std::io::Error| Failure::failed(format!("cannot write `{}`: {error}", target.display()));
        let disk = self.runtime.disk.clone();
        let unfinished = target.with_added_extension("part");
        remove(&*disk, &unfinished).map_err(failed)?;
        let file = disk.open(&unfinished, OpenMode::CreateNew).map_err(failed)?;
        let query = if decrypted { "?decrypt=1" } else { "" };
        let mut body = self.request(Method::GET, &format!("{}{query}", item.name), None).await?;
        let (mut hasher, mut at) = (FileHasher::default(), 0);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Failure::failed(format!("the transfer was cut: {error}")))?;
            let Ok(bytes) = frame.into_data() else { continue };
            hasher.update(&bytes);
            write_all_at(&*file, &bytes, at).map_err(failed)?;
            at += bytes.len() as u64;
        }
        // The tags of an encrypted file prove its content to the registry, which decrypts it.
        if !decrypted && hasher.finish().digest.hex() != item.sha256 {
            remove(&*disk, &unfinished).map_err(failed)?;
            return Err(Failure::failed(format!(
                "{} is not the file in the signed list: nothing was kept",
                item.name
            )));
        }
        file.sync_data().map_err(failed)?;
        disk.rename(&unfinished, target).map_err(failed)
    }
}

/// Removes a file that may not exist.
fn remove(disk: &dyn Disk, path: &Path) -> std::io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The content of a file, read when it is needed.
fn pieces(file: Arc<dyn DiskFile>, size: u64) -> impl Iterator<Item = std::io::Result<Bytes>> + Send {
    let mut at = 0;
    std::iter::from_fn(move || {
        if at >= size {
            return None;
        }
        let length = usize::try_from(size - at).unwrap_or(usize::MAX).min(PIECE_BYTES);
        let mut bytes = vec![0; length];
        let read = match file.read_at(&mut bytes, at) {
            Ok(0) => return Some(Err(std::io::Error::other("the file became shorter"))),
            Ok(read) => read,
            Err(error) => return Some(Err(error)),
        };
        bytes.truncate(read);
        at += read as u64;
        Some(Ok(bytes.into()))
    })
}
