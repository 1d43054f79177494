//! The images that the argument of `dockless send` means, and where they are.

use std::path::Path;
use std::sync::Arc;

use dockless_config::failure::{Exit, Failure};
use dockless_oci::Reference;
use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;
use dockless_send::{ImageSource, LocalEngines, RemoteEngine, Wanted};

use super::{Run, SendImage};
use crate::admin_client::logins;
use crate::transfer::image_list::ImageList;

/// The words that an argument stands for, each once: those of a list, or those between its commas.
pub(super) fn words_of(argument: &str, project: Option<&str>) -> Result<Vec<String>, Failure> {
    let mut words = Vec::new();
    match ImageList::with_built(argument, project)? {
        None if is_file(argument) => words.push(argument.to_owned()),
        None => words.extend(argument.split(',').map(str::to_owned)),
        Some(list) => {
            list.note_mentioned();
            for image in &list.images {
                let host = image.host.as_ref().map(|host| format!("{host}/")).unwrap_or_default();
                words.push(match &image.reference {
                    Reference::Tag(tag) => format!("{host}{}:{tag}", image.path),
                    Reference::Digest(digest) => format!("{host}{}@{digest}", image.path),
                });
            }
        }
    }
    if let Some(invalid) = words.iter().find(|word| wanted(word).is_none() && !is_file(word)) {
        let hint = if invalid.contains('@') {
            "engines find an image by its digest only after a pull: give it a tag, or let the machines pull it"
        } else {
            "write it as for `docker tag`, such as app:1, or name an archive"
        };
        return Err(Failure::usage(format!("`{invalid}` is not the name of an image with a tag")).hint(hint));
    }
    let mut seen = std::collections::HashSet::new();
    words.retain(|word| seen.insert(word.clone()));
    Ok(words)
}

fn wanted(word: &str) -> Option<Wanted> {
    Wanted::parse(word.strip_prefix('/').unwrap_or(word))
}

/// Whether it names an archive or an OCI layout. Other folders are often named like their image.
fn is_file(word: &str) -> bool {
    let path = Path::new(word);
    RealDisk.stat(path).is_ok_and(|file| !file.is_dir || RealDisk.stat(&path.join("index.json")).is_ok())
}

/// The images of a run.
pub(super) struct Images {
    pub(super) all: Vec<ImageSource>,
    /// They are read through these.
    _engines: Option<LocalEngines>,
}

/// What the engines have for each word.
type Found = Vec<Option<ImageSource>>;

impl Run {
    /// Finds all of them before anything is sent: in an engine, else in the node, else in a file.
    pub(super) async fn find(self: &Arc<Self>, words: Vec<String>) -> Result<Images, Failure> {
        let asked = words.clone();
        let (found, engines) = self.blocking("", move |run, _| run.find_in_engines(&asked)).await??;
        let (mut all, mut missing) = (Vec::new(), Vec::new());
        for (word, found) in words.into_iter().zip(found) {
            let found = match found {
                None if self.command.from.is_none() => self.find_in_node(&word).await?,
                found => found,
            };
            match found {
                Some(image) => all.push(image),
                None if is_file(&word) && self.command.from.is_none() => {
                    let read = move |run: &Self, _: &_| ImageSource::in_files(&run.scratch, Path::new(&word));
                    all.extend(self.blocking("", read).await??);
                }
                None => missing.push(word),
            }
        }
        match &missing[..] {
            [] => Ok(Images { all, _engines: engines }),
            missing => Err(self.not_found(missing)),
        }
    }

    fn is_of_node(&self, word: &str) -> bool {
        word.starts_with('/') || self.command.node.remote.is_some()
    }

    /// Blocks.
    fn find_in_engines(&self, words: &[String]) -> Result<(Found, Option<LocalEngines>), Failure> {
        let SendImage { from, engine, docker_options, .. } = &self.command;
        let asked = words.iter().map(|word| wanted(word).filter(|_| !self.is_of_node(word)));
        if let Some(host) = from {
            let at_host =
                |failure: Failure| Failure { message: format!("{host}: {}", failure.message), ..failure };
            let shell = self.connect(host, &|login| login()).map_err(at_host)?;
            let remote =
                RemoteEngine::probe(shell, host.to_string(), self.command.from_engine).map_err(at_host)?;
            let found = asked.map(|wanted| wanted.map_or(Ok(None), |wanted| remote.find(&wanted)));
            return Ok((found.collect::<Result<_, _>>()?, None));
        }
        let mut engines = LocalEngines::new(
            (&self.runtime, &self.handle),
            self.scratch.clone(),
            docker_options,
            engine.clone(),
        );
        let found = asked.map(|wanted| wanted.map_or(Ok(None), |wanted| engines.find(&wanted)));
        Ok((found.collect::<Result<_, _>>()?, Some(engines)))
    }

    async fn find_in_node(self: &Arc<Self>, word: &str) -> Result<Option<ImageSource>, Failure> {
        let SendImage { engine, node, .. } = &self.command;
        let Some(Wanted { name, .. }) = wanted(word) else { return Ok(None) };
        let client = match node.connect().await {
            Err(failure) if self.is_of_node(word) && !is_file(word) => return Err(failure),
            Ok(client) if self.is_of_node(word) || engine.is_none() => client,
            _ => return Ok(None),
        };
        let registry = Arc::new(logins::open_node((node, &client), None, &[])?);
        let found =
            self.blocking("", move |run, _| ImageSource::in_registry(&run.handle, &name, registry)).await?;
        found.map_err(|error| Failure::failed(error.to_string()))
    }

    fn not_found(&self, words: &[String]) -> Failure {
        let place = match (&self.command.from, &self.command.engine) {
            (Some(host), _) => format!("the engines of {host}"),
            _ if words.iter().all(|word| self.is_of_node(word)) => "the node".to_owned(),
            (None, Some(engine)) => format!("the engine at {engine}"),
            (None, None) => "the engines or the node of this machine".to_owned(),
        };
        let names = Vec::from_iter(words.iter().filter_map(|word| wanted(word)).map(|name| name.to_string()));
        let is_list = self.command.image.starts_with('@');
        Failure {
            exit: Exit::NotFound,
            message: format!("there is no image named {} in {place}", names.join(" or ")),
            hint: is_list.then(|| "build or pull all images of the list first".to_owned()),
        }
    }
}
