//! Finds images in the engines of another machine, for `--from`.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use dockless_config::failure::Failure;
use dockless_engines::TaggedName;
use dockless_fetch::Manifest;
use dockless_oci::{Descriptor, Digest, media_type};
use serde::Deserialize;
use serde_json::json;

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

/// An entry of `manifest.json`, which the exports of all engines have.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    layers: Vec<String>,
}

impl RemoteEngine {
    /// `host` names the machine in messages.
    pub fn probe(shell: Shell, host: String) -> Result<Self, Failure> {
        let stores = Survey::take(&shell)?.stores(&StoreChoice::default())?;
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

    /// Unpacks the export of an image there, and describes it.
    fn export(&self, command: &str) -> Result<(Manifest, RemoteImage), CommandError> {
        let folder = self.shell.ask(NEW_FOLDER)?.trim().to_owned();
        let export = Export { shell: self.shell.clone(), folder };
        let run = |script: &str| self.shell.pipe(&export.within(script), |_| Ok(()));
        let invalid = |what: &str| CommandError::Failed(format!("its export has no valid {what}"));
        // The index comes last, so an export that has failed lacks it.
        let list = run(&format!("{command} | tar -xf - && cat manifest.json"))?;
        let saved = serde_json::from_slice::<Vec<Saved>>(&list).ok().and_then(|list| list.into_iter().next());
        let saved = saved.ok_or_else(|| invalid("manifest.json"))?;
        let config = Bytes::from(run(&format!("cat <{}", quoted(&saved.config)))?);
        let parsed: Config = serde_json::from_slice(&config).map_err(|_| invalid("config"))?;
        let paths = Vec::from_iter(saved.layers.iter().map(|path| quoted(path))).join(" ");
        let rows =
            run(&format!(r#"for f in {paths}; do echo $(wc -c <"$f") $(od -An -tu1 -N4 <"$f"); done"#))?;
        let (rows, diff_ids) = (String::from_utf8_lossy(&rows), parsed.rootfs.diff_ids.unwrap_or_default());
        let (mut layers, mut files) = (Vec::new(), HashMap::new());
        for ((path, row), diff_id) in saved.layers.into_iter().zip(rows.lines()).zip(diff_ids) {
            let (size, kind) = layer_type(row).ok_or_else(|| invalid("layer"))?;
            let digest = if kind == media_type::OCI_LAYER {
                diff_id
            } else {
                let hex = path.rsplit('/').next().unwrap_or_default();
                Digest::parse(&format!("sha256:{hex}")).map_err(|_| invalid("name of a layer"))?
            };
            files.insert(digest.clone(), path);
            layers.push(Descriptor::new(kind, digest, size));
        }
        let described = Descriptor::new(media_type::OCI_CONFIG, Digest::sha256(&config), config.len() as u64);
        let kind = media_type::OCI_MANIFEST;
        let bytes = Bytes::from(
            json!({"schemaVersion": 2, "mediaType": kind, "config": described, "layers": layers}).to_string(),
        );
        let manifest = Manifest { digest: Digest::sha256(&bytes), media_type: kind.to_owned(), bytes };
        Ok((manifest, RemoteImage { export, tools: self.tools, config, files, fetched: Default::default() }))
    }
}

/// An image in a store.
struct Found {
    name: TaggedName,
    is_local_name: bool,
    /// The command that exports it.
    export: String,
}
