//! `dockless mount` and `dockless unmount`: images as file systems, before their layers have arrived.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_mount::client::Client;
use dockless_mount::kernel::{self, Options};
use dockless_oci::target::Target;
use dockless_runtime::Runtime;
use serde_json::json;

use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::terminal::output::{self, Table};

/// `dockless mount [IMAGE DIR]`.
#[derive(Args)]
#[command(after_help = "\
Returns when the image is mounted. Files are downloaded when they are read, and
the rest in the background. Without arguments, lists the mounted images.

Writes are kept in memory and lost on unmount; `dockless commit` saves them. For
users other than root the mount is read-only, and needs fusermount3.

Example:
  sudo dockless mount you/app:1 /mnt/app
  sudo podman run --rootfs /mnt/app /bin/sh
  sudo dockless unmount /mnt/app")]
pub(crate) struct Mount {
    /// The image
    #[arg(requires = "directory")]
    image: Option<Target>,
    /// An empty directory; it is created if it is missing
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Refuse writes
    #[arg(long, requires = "image")]
    read_only: bool,
    /// Use plain FUSE, even if the kernel has EROFS
    #[arg(long, requires = "image")]
    fuse: bool,
    /// The architecture, if the image has several; this machine's otherwise
    #[arg(long, value_name = "NAME", requires = "image")]
    architecture: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

/// `dockless unmount DIR`.
#[derive(Args)]
pub(crate) struct Unmount {
    /// Where the image is mounted
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

impl Mount {
    /// Mounts the image, or lists the mounts.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let node = connect(&self.node.data()?).await?;
        let Some((image, directory)) = self.image.as_ref().zip(self.directory.as_ref()) else {
            return self.list(&node).await;
        };
        let name = node.open(&image.to_string(), self.architecture.as_deref()).await;
        let name = name.map_err(|error| about(&format!("cannot mount {image}"), error))?;
        let directory = kernel::mount_point(directory).map_err(|error| {
            Failure::failed(format!("cannot mount on `{}`: {error}", directory.display()))
                .hint("name an empty directory")
        })?;
        let options = Options { read_only: self.read_only, plain_fuse: self.fuse };
        let form = kernel::mount_image(&Runtime::real(), &node, &name, &directory, options).await?;
        if self.node.json {
            return output::json(
                &json!({ "image": name, "directory": directory.to_string_lossy(), "form": form }),
            );
        }
        output::line(&format!("mounted {name} on {}", directory.display()))
    }

    async fn list(&self, node: &Client) -> Result<(), Failure> {
        let mounts = node.list().await?;
        if self.node.json {
            return output::json(&json!({ "mounts": mounts }));
        }
        let mut table = Table::new(&["DIRECTORY", ">HERE", ">SIZE", "IMAGE"]);
        for mount in mounts {
            let [here, size] = [mount.progress.present_bytes, mount.progress.bytes].map(output::size);
            table.row(vec![mount.directory.display().to_string(), here, size, mount.image]);
        }
        output::text(&table.render())
    }
}

impl Unmount {
    /// Unmounts an image. It needs no node.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        if self.node.remote.is_some() {
            return Err(crate::only_here());
        }
        let shown = self.directory.display();
        let mounted = kernel::canonical(&self.directory)
            .and_then(|path| Ok(kernel::mounted_image(&path)?.map(|image| (path, image))));
        let Ok(Some((directory, image))) = mounted else {
            let hint = Some("`dockless mount` lists the mounted images".to_owned());
            return Err(Failure {
                exit: Exit::NotFound,
                message: format!("no image is mounted on `{shown}`"),
                hint,
            });
        };
        dockless_fuse::unmount(&directory).map_err(|error| match error.kind() {
            ErrorKind::ResourceBusy => Failure::failed(format!("`{shown}` is in use"))
                .hint("stop the containers and programs that use it"),
            _ => Failure::failed(format!("cannot unmount `{shown}`: {error}")),
        })?;
        if self.node.json {
            output::json(&json!({ "image": image, "unmounted": true }))
        } else {
            output::line(&format!("unmounted {shown}"))
        }
    }
}

/// Connects to the mount service of the node.
pub(crate) async fn connect(data: &Path) -> Result<Client, Failure> {
    match Client::connect(data) {
        Ok(client) => Ok(client),
        Err(error) => {
            // It says what is wrong when no node runs here.
            AdminClient::connect(data).await?;
            Err(Failure::from(error).hint("the node's log says if it cannot create the socket"))
        }
    }
}

fn about(subject: &str, error: dockless_mount::Error) -> Failure {
    let failure = Failure::from(error);
    Failure { message: format!("{subject}: {}", failure.message), ..failure }
}
