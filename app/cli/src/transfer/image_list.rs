//! `@FILE` in place of an image: the images that a file names.

mod argument;
mod compose;
mod parse;
mod pattern;

use std::collections::HashSet;
use std::io::Read as _;
use std::path::Path;

use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_oci::target::Target;
use dockless_runtime::decode_text;
use dockless_runtime::disk::{RealDisk, read_file};

pub(super) use self::argument::{ImageArgument, explain_unmirrored};
use self::compose::Services;
pub(super) use self::parse::Listed;
pub(super) use self::pattern::ImagePattern;
use crate::admin_client::AdminClient;
use crate::terminal::output;

/// The largest file. A chart with all its custom resource definitions renders to a few MiB.
const FILE_BYTES_MAX: usize = 64 << 20;

/// How a file begins that gzip has compressed.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The images of a file, each once.
pub(super) struct ImageList {
    pub(super) images: Vec<Listed>,
    /// What looks like an image in an argument, a variable or a setting of a container, with its line.
    mentioned: Vec<(usize, Listed)>,
    /// Whether it is written for engines, which know no registry but Docker Hub for a name without a host.
    pub(super) is_yaml: bool,
}

impl ImageList {
    /// The list that an argument names; `None` if it names an image.
    pub(super) fn of_argument(argument: &str) -> Result<Option<Self>, Failure> {
        Self::read(argument, Services::Named, None)
    }

    /// The same with the images that compose builds for services without `image`, and that only an engine has.
    /// `project` is the value of `COMPOSE_PROJECT_NAME`.
    pub(super) fn with_built(argument: &str, project: Option<&str>) -> Result<Option<Self>, Failure> {
        Self::read(argument, Services::Started, project)
    }

    fn read(argument: &str, services: Services, project: Option<&str>) -> Result<Option<Self>, Failure> {
        let Some(path) = argument.strip_prefix('@') else { return Ok(None) };
        let (mut piped, name) =
            (Vec::new(), if path == "-" { "the input".to_owned() } else { format!("`{path}`") });
        let bytes = match path {
            "-" => std::io::stdin().take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut piped).map(|_| piped),
            path => read_file(&RealDisk, Path::new(path), FILE_BYTES_MAX),
        };
        let invalid = |why: &dyn std::fmt::Display| {
            Failure::usage(output::visible(&format!("cannot read the images in {name}: {why}")))
        };
        let bytes = bytes.map_err(|error| invalid(&error))?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(invalid(&format_args!("it has more than {FILE_BYTES_MAX} bytes")));
        }
        if bytes.starts_with(&GZIP_MAGIC) {
            return Err(invalid(&"it is a compressed archive, such as a Helm chart")
                .hint("render a chart first: `helm template CHART >chart.yaml`, and name `@chart.yaml`"));
        }
        let text = decode_text(&bytes).map_err(|error| invalid(&error))?;
        let resolved =
            compose::resolve(&text, (path != "-").then(|| Path::new(path)), services).map_err(|error| {
                invalid(&error)
                    .hint("run `docker compose config` where it works, and name a file with its output")
            })?;
        let text = resolved.as_deref().unwrap_or(&text);
        let mut list = parse::list(text).map_err(|error| invalid(&error))?;
        if services == Services::Started {
            for name in compose::built_images(text, Path::new(path), project) {
                list.images.push(Listed::parse(&name).map_err(|error| invalid(&error))?);
            }
        }
        if list.images.is_empty() {
            return Err(invalid(&"it names none")
                .hint("write one on each line, or use a YAML file with `image:` keys"));
        }
        Ok(Some(list))
    }

    /// Names the images that are only mentioned, for a command that leaves them out.
    pub(super) fn note_mentioned(&self) {
        for (line, image) in &self.mentioned {
            note_left_out(*line, image);
        }
    }

    /// The images under their names on a node, with the mentioned ones that it can get.
    pub(super) async fn on_node(self, client: &mut AdminClient) -> Result<Vec<Listed>, Failure> {
        let (own, mut images) = (own_repositories(client).await?, Vec::new());
        let mut listed = self.images;
        for (line, image) in self.mentioned {
            let of_node = Target { repository: image.path.clone(), ..image.target() };
            let target =
                if image.host.is_none() && own.contains(&image.path) { of_node } else { image.target() };
            if has(client, &target).await.unwrap_or(false) {
                listed.push(image);
            } else {
                note_left_out(line, &image);
            }
        }
        for image in listed {
            let is_own = own.contains(&image.path)
                && match &image.host {
                    None => true,
                    // It may be a name of this registry.
                    Some(host) => host != "docker.io" && !has(client, &image.target()).await?,
                };
            if is_own && self.is_yaml && image.host.is_none() {
                output::note(&format!("`{}` is taken from this registry, not from Docker Hub", image.path));
            }
            images.push(if is_own { Listed { repository: image.path.clone(), ..image } } else { image });
        }
        Ok(images)
    }
}

fn note_left_out(line: usize, image: &Listed) {
    output::note(&format!(
        "warning: line {line} seems to name the image {}, which is left out; if it is one, add it as an argument",
        image.target()
    ));
}

pub(super) async fn own_repositories(client: &mut AdminClient) -> Result<HashSet<RepositoryName>, Failure> {
    Ok(client.repositories().await?.into_iter().map(|row| row.name).collect())
}

async fn has(client: &mut AdminClient, Target { repository, reference }: &Target) -> Result<bool, Failure> {
    let Some(reference) = reference else { return Ok(false) };
    Ok(client.manifest(repository, reference.as_str()).await?.is_some())
}
