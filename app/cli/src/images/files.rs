//! `dockless files` and `dockless cat`: the files of an image, without pulling it.

use std::io::Write as _;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_oci::target::Target;
use dockless_rest::declaration::NoBody;
use dockless_rest::images::{FileList, FileRow};
use dockless_rest::operations as op;
use dockless_rest::operations::{Request, Typed};
use http_body_util::BodyExt as _;

use crate::NodeArgs;
use crate::terminal::output::{self, JsonList, Table};

/// `dockless files IMAGE [PATH]`.
#[derive(Args)]
#[command(after_help = "\
Shows the file system that a container of the image would have. Only the indexes
of the layers are read.")]
pub(crate) struct Files {
    /// The image
    image: Target,
    /// A directory or file in it
    #[arg(default_value = "/")]
    path: String,
    /// List only the entries of the directory, not what is below them
    #[arg(long)]
    shallow: bool,
    /// The architecture, if the image has several; this machine's otherwise
    #[arg(long, value_name = "NAME")]
    architecture: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

/// `dockless cat IMAGE PATH`.
#[derive(Args)]
#[command(after_help = "\
Only the spans of the layer that contain the file are downloaded. Links are
followed within the image.")]
pub(crate) struct Cat {
    /// The image
    image: Target,
    /// A file in it
    path: String,
    /// The architecture, if the image has several; this machine's otherwise
    #[arg(long, value_name = "NAME")]
    architecture: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Files {
    /// Prints the list.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (mut client, mut image, mut after) =
            (self.node.connect().await?, self.image.clone(), String::new());
        let mut json = JsonList::new("files");
        let mut table = Table::new(&["MODE", "OWNER", ">SIZE", "MODIFIED", "PATH"]);
        let digest = loop {
            let request = place(op::ListFiles::at, &image, &self.path, self.architecture.as_deref());
            let request = request.with("recursive", !self.shallow).with("after", &after);
            let body = client.download(request, &NoBody {}).await;
            let body = body.map_err(|failure| about(&self.image, failure))?;
            let page: FileList = serde_json::from_slice(&client.whole(body, 64 << 20).await?)
                .map_err(|error| Failure::failed(format!("the node sent an invalid list: {error}")))?;
            let files = page.files.into_iter().chain((page.file.kind != "directory").then_some(page.file));
            if self.node.json {
                json.extend(files)?;
            } else {
                files.for_each(|file| table.row(cells(file)));
                table.print_if_long()?;
            }
            let Some(next) = page.next else { break page.digest };
            // The tag may move meanwhile. A decrypted name has other digests.
            if !image.repository.as_str().starts_with(dockless_registry::DECRYPTED_PREFIX) {
                image.reference = Some(dockless_oci::Reference::Digest(page.digest));
            }
            after = next;
        };
        if self.node.json {
            return json.finish(&serde_json::json!({ "digest": digest }));
        }
        output::text(&table.render())
    }
}

fn cells(FileRow { path, mode, uid, gid, size, modified_ms, target, .. }: FileRow) -> Vec<String> {
    let name = target.map_or(path.clone(), |target| format!("{path} -> {target}"));
    vec![mode, format!("{uid}:{gid}"), size.to_string(), output::date(modified_ms), name]
}

impl Cat {
    /// Writes the file to standard output.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        if self.node.json {
            return Err(Failure::usage("`cat` prints the file as it is").hint("leave out `--json`"));
        }
        let place = place(op::DownloadFile::at, &self.image, &self.path, self.architecture.as_deref());
        let (mut client, mut out) = (self.node.connect().await?, output::content());
        let mut body =
            client.download(place, &NoBody {}).await.map_err(|failure| about(&self.image, failure))?;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| {
                Failure::failed("the node could not read the rest of the file; its log says why")
            })?;
            match out.write_all(frame.data_ref().map_or(&[], |data| data)).and_then(|()| out.flush()) {
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => break,
                written => {
                    written.map_err(|error| Failure::failed(format!("cannot write the file: {error}")))?
                }
            }
        }
        Ok(())
    }
}

fn about(image: &Target, failure: Failure) -> Failure {
    Failure { message: format!("cannot read {image}: {}", failure.message), ..failure }
}

/// The request for a path in an image.
fn place<'a, O: Typed>(
    at: fn(&'a RepositoryName, &'a str) -> Request<O>,
    image: &'a Target,
    path: &str,
    architecture: Option<&str>,
) -> Request<O> {
    let reference = image.reference.as_ref().map_or("latest", dockless_oci::Reference::as_str);
    let request = at(&image.repository, reference).with("path", path);
    architecture.into_iter().fold(request, |request, one| request.with("architecture", one))
}
