//! `dockless volume`: file systems for containers.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_oci::Tag;
use dockless_oci::target::Target;
use dockless_rest::declaration::NoBody;
use dockless_rest::nodes::SwarmStatus;
use dockless_rest::operations as op;
use dockless_rest::operations::{Request, Typed};
use dockless_rest::volumes::{
    NewSize, NewSnapshot, NewVolume, Restore, SnapshotRow, Status, Unmount, User, VolumeList,
};
use dockless_volumes::{AccessClass, Scope, VolumeName, parse_size};
use serde::Serialize;
use serde_json::json;

use crate::NodeArgs;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::terminal::output::{self, JsonList, Table};

/// `dockless volume`.
#[derive(Args)]
#[command(after_help = "\
A volume is an ext4 file system that takes only the space of what was written.
In a cluster, any member can mount it. In a swarm, it stays on its node and
moves by snapshot. The node must run as root to mount it.

  dockless volume create data --size 1GiB
  dockless volume mount data /srv/data
  dockless volume snapshot data monday
  dockless volume clone data:monday copy
  docker volume create -d dockless data
      the same for docker, see `dockless serve --volume-plugin`")]
pub(crate) struct Volume {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Create a volume
    Create {
        /// Its name
        name: VolumeName,
        /// Start with the files of this image
        #[arg(long, value_name = "IMAGE")]
        from: Option<String>,
        #[command(flatten)]
        new: New,
    },
    /// List the volumes
    Ls(NodeArgs),
    /// Show a volume, its mounts on this host and its snapshots
    Inspect(Named),
    /// Mount a volume at an empty directory, which is created if it is missing
    Mount {
        #[command(flatten)]
        volume: Named,
        /// The directory
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Refuse writes at this directory
        #[arg(long)]
        read_only: bool,
    },
    /// Unmount a volume, so that another host can mount it
    #[command(alias = "umount")]
    Unmount {
        #[command(flatten)]
        volume: Named,
        /// Only from this directory
        #[arg(value_name = "DIR")]
        directory: Option<PathBuf>,
        /// Unmount even if it is in use, and drop the records of its containers. Processes keep their open files
        #[arg(long)]
        force: bool,
    },
    /// Make a volume larger, also while it is in use
    Resize {
        #[command(flatten)]
        volume: Named,
        /// The new size, such as `20GiB`
        #[arg(value_parser = parse_size, required_unless_present = "size_flag")]
        size: Option<u64>,
        /// The new size, instead of the SIZE argument
        #[arg(long = "size", value_name = "SIZE", value_parser = parse_size, conflicts_with = "size")]
        size_flag: Option<u64>,
    },
    /// Remove a volume. Its snapshots stay
    Rm {
        #[command(flatten)]
        volume: Named,
        /// Remove it even if it is in use, here or on another host. Its users get I/O errors
        #[arg(long)]
        force: bool,
    },
    /// Store a volume as an artifact of the registry, also while it is in use
    Snapshot {
        #[command(flatten)]
        volume: Named,
        /// The name of the snapshot; by default the current time
        #[arg(value_parser = Tag::parse)]
        tag: Option<Tag>,
    },
    /// Replace the content of a volume that is not in use by that of a snapshot
    Restore {
        #[command(flatten)]
        volume: Named,
        /// One of its own tags, or a snapshot of another volume
        #[arg(value_name = "TAG|VOLUME:TAG")]
        snapshot: String,
    },
    /// Create a volume from a snapshot, or from another volume as it is now
    Clone {
        /// What to copy. Unchanged data is stored once
        #[arg(value_name = "VOLUME[:TAG]")]
        source: String,
        /// The name of the new volume
        name: VolumeName,
        #[command(flatten)]
        new: New,
    },
    /// Push the files of a volume as an image
    Commit {
        #[command(flatten)]
        volume: Named,
        /// The name of the new image
        image: Target,
    },
}

#[derive(Args)]
struct Named {
    /// The volume
    name: VolumeName,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct New {
    /// Its size, such as `1GiB`; by default `volumes.default_size`, or the size of the source
    #[arg(long, value_parser = parse_size)]
    size: Option<u64>,
    /// Whether one host at a time mounts it, or several
    #[arg(long, value_parser = ["single", "shared"], default_value = "single")]
    access: String,
    #[command(flatten)]
    node: NodeArgs,
}

impl Volume {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Create { name, from, new } => {
                new.create(name, NewVolume { image: from.clone(), ..NewVolume::default() }).await
            }
            Action::Clone { source, name, new } if source.contains([':', '@', '/']) => {
                new.create(name, NewVolume { snapshot: Some(source.clone()), ..NewVolume::default() }).await
            }
            Action::Clone { source, name, new } => {
                let volume = VolumeName::parse(source).map_err(|error| Failure::failed(error.to_string()))?;
                new.create(name, NewVolume { volume: Some(volume), ..NewVolume::default() }).await
            }
            Action::Commit { volume, image } => volume.commit(image).await,
            Action::Ls(node) => list(node).await,
            Action::Inspect(volume) => volume.inspect().await,
            Action::Mount { volume, directory, read_only } => {
                let answer = volume.mount(directory, *read_only).await?;
                volume.print(&answer, &format!("mounted {} at {}", volume.name, directory.display()))
            }
            Action::Unmount { volume, directory, force } => {
                volume.unmount(directory.as_deref(), *force).await
            }
            Action::Resize { volume, size, size_flag } => {
                let size = size.or(*size_flag).expect("clap requires one of them");
                let answer: Status =
                    volume.post(op::ResizeVolume::at(&volume.name), &NewSize { size }).await?;
                if let Some(problem) = &answer.problem {
                    output::note(problem);
                }
                volume.print(&answer, &format!("{} has {}", volume.name, output::size(answer.volume.size)))
            }
            Action::Rm { volume, force } => {
                let answer =
                    volume.post(op::RemoveVolume::at(&volume.name).with("force", force), &NoBody {}).await?;
                volume.print(&answer, &format!("removed {}", volume.name))
            }
            Action::Snapshot { volume, tag } => {
                let answer: SnapshotRow = volume
                    .post(op::TakeSnapshot::at(&volume.name), &NewSnapshot { tag: tag.clone() })
                    .await?;
                volume.print(&answer, &answer.name)
            }
            Action::Restore { volume, snapshot } => {
                let is_tag = !snapshot.contains([':', '@', '/']);
                let snapshot = if is_tag { format!("{}:{snapshot}", volume.name) } else { snapshot.clone() };
                let answer: Status = volume
                    .post(op::RestoreVolume::at(&volume.name), &Restore { snapshot: snapshot.clone() })
                    .await?;
                volume.print(&answer, &format!("restored {} from {snapshot}", volume.name))
            }
        }
    }
}

impl New {
    async fn create(&self, name: &VolumeName, source: NewVolume) -> Result<(), Failure> {
        let access = if self.access == "shared" { AccessClass::Shared } else { AccessClass::Single };
        let (mut client, body) =
            (self.node.connect().await?, NewVolume { size: self.size, access, ..source });
        let answer: Status = client.without_limit(op::CreateVolume::at(name), &body).await?;
        if self.node.json {
            return output::json(&answer);
        }
        // The note is left out for a user who may not see the swarm.
        if answer.scope == Scope::Local
            && client.ask::<_, SwarmStatus>(op::ShowSwarm::at()).await.is_ok_and(|swarm| swarm.joined)
        {
            output::note(
                "a swarm cannot grant leases, so only this node mounts the volume; move it with `dockless volume \
                 snapshot` here and `dockless volume clone` there",
            );
        }
        output::line(&format!("created {name} with {}", output::size(answer.volume.size)))
    }
}

impl Named {
    async fn post<O: Typed>(&self, request: Request<O>, body: &O::Body) -> Result<O::Answer, Failure> {
        self.node.connect().await?.without_limit(request, body).await
    }

    fn print(&self, answer: &impl Serialize, line: &str) -> Result<(), Failure> {
        if self.node.json { output::json(answer) } else { output::line(line) }
    }

    async fn mount(&self, directory: &Path, read_only: bool) -> Result<Status, Failure> {
        self.node.data()?;
        let directory = absolute(directory)?;
        let answer = self
            .post(
                op::MountVolume::at(&self.name),
                &User::Directory { directory: directory.clone().into(), read_only },
            )
            .await?;
        if is_mount_point(&directory) {
            return Ok(answer);
        }
        self.request_unmount(Some(Path::new(&directory)), true).await?;
        Err(Failure::failed(format!("the node's mount at {directory} is not visible here"))
            .hint("the node has a mount namespace of its own; with systemd, add the drop-in volumes.conf"))
    }

    async fn request_unmount(&self, directory: Option<&Path>, force: bool) -> Result<Status, Failure> {
        let directory = directory.map(absolute).transpose()?.map(PathBuf::from);
        self.post(op::UnmountVolume::at(&self.name), &Unmount { directory, force }).await
    }

    async fn unmount(&self, directory: Option<&Path>, force: bool) -> Result<(), Failure> {
        self.node.data()?;
        let answer = self.request_unmount(directory, force).await?;
        let (name, mounts) = (&self.name, mounts(&answer));
        if directory.is_none() && !mounts.is_empty() {
            return Err(Failure::failed(format!("the volume {name} is still used by {}", mounts.join(", ")))
                .hint("stop the containers; if they are gone, add `--force`"));
        }
        if let Some(holder) = holder(&answer).filter(|_| mounts.is_empty()) {
            output::note(&format!("{holder} keeps the lease until no process uses {name}"));
        }
        self.print(&answer, &format!("unmounted {name}"))
    }

    async fn commit(&self, image: &Target) -> Result<(), Failure> {
        let directory = self.node.data()?.join(format!("commit-{}", std::process::id()));
        self.mount(&directory, true).await?;
        let committed = crate::host::commit::commit(&self.node, &directory, image).await;
        self.request_unmount(Some(&directory), true).await?;
        // An empty directory does no harm.
        let _ = rustix::fs::rmdir(&directory);
        let digest = committed?;
        let answer = json!({ "repository": image.repository, "digest": digest });
        self.print(&answer, &format!("committed {} as {image}, {digest}", self.name))
    }

    async fn inspect(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let status: Status = client.ask(op::ShowVolume::at(&self.name)).await?;
        let mut pages = Pages::of(op::ListSnapshots::at(&self.name).with("n", PAGE_ITEMS));
        if self.node.json {
            let mut json = JsonList::new("snapshots");
            while let Some(page) = pages.next(&mut client).await? {
                json.extend(page.snapshots)?;
            }
            return json.finish(&status);
        }
        let volume = &status.volume;
        let hosts =
            if status.scope == Scope::Global { "all members of the cluster" } else { "this node only" };
        let mut facts = vec![
            ("name", volume.name.to_string()),
            ("size", format!("{}, {} used", output::size(volume.size), output::size(volume.used))),
            ("access", format!("{}, on {hosts}", access(&status))),
            ("created", output::date(volume.created_ms)),
            ("holder", holder(&status).unwrap_or("-").to_owned()),
        ];
        facts.extend(volume.options.get("from").map(|image| ("image", image.clone())));
        facts.extend(mounts(&status).into_iter().map(|mount| ("mount", mount)));
        facts.extend(status.problem.clone().map(|problem| ("problem", problem)));
        facts.extend(missing(&status).map(|missing| ("missing", missing)));
        let print = |name: &str, value: &str| output::line(&format!("{name:<9} {}", output::visible(value)));
        facts.iter().try_for_each(|(name, value)| print(name, value))?;
        while let Some(page) = pages.next(&mut client).await? {
            for SnapshotRow { name, used, created_ms, .. } in page.snapshots {
                print("snapshot", &format!("{name}, {}, {}", output::size(used), output::date(created_ms)))?;
            }
        }
        Ok(())
    }
}

async fn list(node: &NodeArgs) -> Result<(), Failure> {
    let (mut client, mut volumes, mut after) = (node.connect().await?, Vec::new(), Some(String::new()));
    while let Some(name) = after {
        let page: VolumeList = client.ask(op::ListVolumes::at().with("after", name)).await?;
        volumes.extend(page.volumes);
        after = page.next;
    }
    if node.json {
        return output::json(&VolumeList { volumes, next: None });
    }
    let mut table = Table::new(&["NAME", "SIZE", "USED", "ACCESS", "HOLDER", "MOUNTS"]);
    for status in &volumes {
        table.row(vec![
            status.volume.name.to_string(),
            output::size(status.volume.size),
            output::size(status.volume.used),
            access(status).to_owned(),
            holder(status).unwrap_or("-").to_owned(),
            mounts(status).join(", "),
        ]);
        for problem in status.problem.iter().chain(&missing(status)) {
            output::note(&format!("{}: {problem}", status.volume.name));
        }
    }
    output::text(&table.render())
}

/// The chunks that the node lacks, and what follows.
fn missing(status: &Status) -> Option<String> {
    let follows = match status.scope {
        Scope::Global => "not on this member yet, which copies from the others",
        Scope::Local => "lost or damaged: restore a snapshot or a backup",
    };
    (status.missing_chunks > 0)
        .then(|| format!("{} {follows}", output::count(status.missing_chunks, "chunk")))
}

fn access(status: &Status) -> &'static str {
    match status.volume.access {
        AccessClass::Single => "single",
        AccessClass::Shared => "shared",
    }
}

/// The name of the node that holds the lease.
fn holder(status: &Status) -> Option<&str> {
    Some(&status.volume.holder.as_ref()?.node.name)
}

fn mounts(status: &Status) -> Vec<String> {
    let describe = |mount: &User| match mount {
        User::Container { container } => format!("a container (mount {container:.12})"),
        User::Directory { directory, read_only: true } => format!("{} (read-only)", directory.display()),
        User::Directory { directory, .. } => directory.display().to_string(),
    };
    status.mounts.iter().map(describe).collect()
}

fn absolute(directory: &Path) -> Result<String, Failure> {
    let path = std::path::absolute(directory).ok().and_then(|path| path.into_os_string().into_string().ok());
    path.ok_or_else(|| Failure::usage(format!("`{}` is not a path in UTF-8", directory.display())))
}

/// Also true if this user may not look.
fn is_mount_point(directory: &str) -> bool {
    let device = |path: &Path| rustix::fs::stat(path).map(|stat| stat.st_dev);
    match (device(Path::new(directory)), device(&Path::new(directory).join(".."))) {
        (Ok(own), Ok(parent)) => own != parent,
        (own, _) => own != Err(rustix::io::Errno::NOENT),
    }
}

/// `dockless share-volume`: serves the files of a shared volume to its clients. The node starts it.
#[derive(Args)]
pub(crate) struct ShareVolume {
    /// The directory with the files
    directory: PathBuf,
    /// The socket for the node
    socket: PathBuf,
}

impl ShareVolume {
    /// Runs until the node ends it.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        #[cfg(target_os = "linux")]
        let served =
            dockless_sharing::listen(&dockless_runtime::Runtime::real(), &self.directory, &self.socket).await;
        #[cfg(not(target_os = "linux"))]
        let served: Result<(), _> = Err(dockless_fuse::NEEDS_LINUX);
        served.map_err(|error| {
            Failure::failed(format!("cannot share {}: {error}", self.directory.display()))
        })?;
        // Dropping the runtime would wait for the threads of the node's idle connections.
        crate::terminal::exit::immediately(0)
    }
}
