//! Finds images in the engines of another machine, for `--from`.

use std::sync::Arc;

use bytes::Bytes;
use dockless_config::failure::Failure;
use dockless_engines::TaggedName;
use dockless_fetch::Manifest;
use dockless_oci::layout::{Saved, blob_path};
use dockless_oci::{Descriptor, Digest, ImageManifest, Index, Platform, media_type};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::codec::layer_type;
use crate::image::Config;
use crate::remote::{Export, RemoteImage, Tools};
use crate::shell::{CommandError, Shell};
use crate::source::{ImageSource, Place, Wanted};
use crate::ssh::quoted;
use crate::store::{EngineKind, FOREIGN_NAMESPACES, Store, StoreChoice, Survey};
use crate::target::{complete_name, export_command};

/// Makes a folder for an export and prints it. Removes those that interrupted runs have left.
const NEW_FOLDER: &str = r#"d=${XDG_CACHE_HOME:-$HOME/.cache}/dockless/from; mkdir -p "$d" 2>/dev/null || d=${TMPDIR:-/tmp}; find "$d" -maxdepth 1 -name "dockless-export.*" -mtime +0 -exec rm -rf {} + 2>/dev/null; mktemp -d "$d/dockless-export.XXXXXX""#;

/// The engines of one machine.
pub struct RemoteEngine {
    shell: Arc<Shell>,
    host: String,
    stores: Vec<Store>,
    tools: Tools,
}

impl RemoteEngine {
    /// All engines, or only the named one. `host` names the machine in messages.
    pub fn probe(shell: Shell, host: String, engine: Option<EngineKind>) -> Result<Self, Failure> {
        let stores = Survey::take(&shell)?.stores(&StoreChoice { engine, ..StoreChoice::default() })?;
        let script = "for p in zstd gzip; do command -v $p >/dev/null && echo $p; done; \
                      dockless receive encode --help >/dev/null 2>&1 && echo dockless; true";
        let programs = shell.ask(script).map_err(|error| error.failure("cannot run a shell"))?;
        let compressors = [("zstd", "zstd -cq"), ("gzip", "gzip -c")];
        let compressor =
            compressors.into_iter().find(|(name, _)| programs.contains(name)).map(|(_, command)| command);
        let tools = Tools { compressor, has_dockless: programs.contains("dockless") };
        Ok(Self { shell: Arc::new(shell), host, stores, tools })
    }

    /// The image of the first engine that has it.
    ///
    /// # Errors
    /// Also if an engine does not answer before that one, because it may have a newer image.
    pub fn find(&self, wanted: &Wanted) -> Result<Option<ImageSource>, Failure> {
        let has_docker = self.stores.iter().any(|store| store.kind == EngineKind::Docker);
        for mut store in self.stores.iter().cloned() {
            let origin = format!("{} on {}", store.kind.name(), self.host);
            let unreadable =
                |error: CommandError| error.failure(&format!("cannot read {wanted} from {origin}"));
            let found = match store.with_access(&StoreChoice::default(), |store| self.look_up(store, wanted))
            {
                // docker brings a containerd, which its users may not read.
                Err(CommandError::Failed(_)) if store.kind == EngineKind::Containerd && has_docker => None,
                found => found.map_err(unreadable)?,
            };
            let Some(Found { name, is_local_name, export }) = found else { continue };
            let (manifest, image) = self.export(&export).map_err(unreadable)?;
            let place = Place::Remote(Box::new(image));
            return Ok(Some(ImageSource { name, origin, is_local_name, manifest, place }));
        }
        Ok(None)
    }

    fn look_up(&self, store: &Store, wanted: &Wanted) -> Result<Option<Found>, CommandError> {
        let engine = store.program();
        if !store.kind.has_namespaces() {
            let Some(known) = wanted.inspect(&self.shell, &engine)? else { return Ok(None) };
            let export = export_command(store.kind, &engine, &known.reference);
            return Ok(Some(Found { is_local_name: known.is_local_name(), name: known.name, export }));
        }
        let name = complete_name(&wanted.name);
        let answer = self.shell.ask(&format!(
            r#"all=$({engine} namespaces ls -q) && for n in $all; do {engine} -n $n images ls -q name=={} | sed "s/.*/$n/"; done"#,
            quoted(&name)
        ))?;
        // In doubt, that of Kubernetes.
        let namespaces = answer.lines().filter(|namespace| !FOREIGN_NAMESPACES.contains(namespace));
        Ok(namespaces.max_by_key(|namespace| *namespace == "k8s.io").map(|namespace| Found {
            name: wanted.name.clone(),
            is_local_name: false,
            export: export_command(store.kind, &format!("{engine} -n {}", quoted(namespace)), &name),
        }))
    }

    /// Unpacks the export of an image there, and describes it: by a manifest, or by an index if it has several platforms.
    fn export(&self, command: &str) -> Result<(Manifest, RemoteImage), CommandError> {
        let folder = self.shell.ask(NEW_FOLDER)?.trim().to_owned();
        let export = Export { shell: self.shell.clone(), folder };
        // The index comes last, so an export that has failed lacks it.
        let list = export.run(&format!("{command} | tar -xf - && cat manifest.json"))?;
        let saved = serde_json::from_slice::<Vec<Saved>>(&list).ok().and_then(|list| list.into_iter().next());
        let saved = saved.ok_or_else(|| invalid("manifest.json"))?;
        let platforms = platform_images(&export)?;
        let mut image = RemoteImage::new(export, self.tools);
        if platforms.len() < 2 {
            return Ok((describe(&mut image, saved)?, image));
        }
        let mut entries = Vec::new();
        for (platform, saved) in platforms {
            let Manifest { digest, media_type, bytes } = describe(&mut image, saved)?;
            entries.push(
                json!({"mediaType": media_type, "digest": digest, "size": bytes.len(), "platform": platform}),
            );
        }
        let kind = media_type::OCI_INDEX;
        Ok((manifest(kind, &json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries})), image))
    }
}

/// The complete images in the index of an export. `manifest.json` names only the one that fits the exporting machine.
fn platform_images(export: &Export) -> Result<Vec<(Platform, Saved)>, CommandError> {
    let outer: Index = read_json(export, "index.json")?.unwrap_or_default();
    let Some(root) = outer.manifests.first() else { return Ok(Vec::new()) };
    let index: Index = read_json(export, &blob_path(&root.digest))?.unwrap_or_default();
    let mut images = Vec::new();
    for entry in index.manifests {
        let Some(platform) = entry.platform.filter(|platform| platform.os != "unknown") else { continue };
        let Some(manifest) = read_json::<ImageManifest>(export, &blob_path(&entry.digest))? else { continue };
        let config = blob_path(&manifest.config.digest);
        let layers = Vec::from_iter(manifest.layers.iter().map(|layer| blob_path(&layer.digest)));
        // containerd keeps the manifests of platforms whose layers it has not pulled.
        let missing = format!(r#"for f in {config} {}; do [ -f "$f" ] || echo; done"#, layers.join(" "));
        if export.run(&missing)?.is_empty() {
            images.push((platform, Saved { config, repo_tags: None, layers }));
        }
    }
    Ok(images)
}

/// `None` if the export lacks the file, or the file is something else.
fn read_json<T: DeserializeOwned>(export: &Export, path: &str) -> Result<Option<T>, CommandError> {
    let bytes = export.run(&format!("[ ! -f {path} ] || cat {path}"))?;
    Ok(serde_json::from_slice(&bytes).ok())
}

/// Adds the files of one platform to `image`, and returns a manifest for them.
fn describe(image: &mut RemoteImage, saved: Saved) -> Result<Manifest, CommandError> {
    let config = Bytes::from(image.export.run(&format!("cat <{}", quoted(&saved.config)))?);
    let parsed: Config = serde_json::from_slice(&config).map_err(|_| invalid("config"))?;
    let paths = Vec::from_iter(saved.layers.iter().map(|path| quoted(path))).join(" ");
    let script = format!(r#"for f in {paths}; do echo $(wc -c <"$f") $(od -An -tu1 -N4 <"$f"); done"#);
    let rows = image.export.run(&script)?;
    let rows = String::from_utf8_lossy(&rows);
    let diff_ids = parsed.rootfs.diff_ids.unwrap_or_default();
    let mut layers = Vec::new();
    for ((path, row), diff_id) in saved.layers.into_iter().zip(rows.lines()).zip(diff_ids) {
        let (size, kind) = layer_type(row).ok_or_else(|| invalid("layer"))?;
        let digest = if kind == media_type::OCI_LAYER {
            diff_id
        } else {
            let hex = path.rsplit('/').next().unwrap_or_default();
            Digest::parse(&format!("sha256:{hex}")).map_err(|_| invalid("name of a layer"))?
        };
        image.files.insert(digest.clone(), path);
        layers.push(Descriptor::new(kind, digest, size));
    }
    let described = Descriptor::new(media_type::OCI_CONFIG, Digest::sha256(&config), config.len() as u64);
    let kind = media_type::OCI_MANIFEST;
    let made = manifest(
        kind,
        &json!({"schemaVersion": 2, "mediaType": kind, "config": described, "layers": layers}),
    );
    image.configs.insert(described.digest, config);
    image.manifests.insert(made.digest.clone(), made.clone());
    Ok(made)
}

fn manifest(media_type: &str, json: &Value) -> Manifest {
    let bytes = Bytes::from(json.to_string());
    Manifest { digest: Digest::sha256(&bytes), media_type: media_type.to_owned(), bytes }
}

fn invalid(what: &str) -> CommandError {
    CommandError::Failed(format!("its export has no valid {what}"))
}

/// An image in a store.
struct Found {
    name: TaggedName,
    is_local_name: bool,
    /// The command that exports it.
    export: String,
}
