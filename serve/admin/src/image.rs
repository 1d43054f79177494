//! The configuration of an image: how it runs, and the commands that made its layers (image-spec, config.md).

use std::collections::BTreeMap;

use dockless_oci::{Descriptor, ImageManifest, Platform};
use dockless_registry::{Gate, RequestContext};
use dockless_rest::images::{ImageConfiguration, Step};
use serde::Deserialize;

/// The largest configuration that is read. Those of images with hundreds of steps have 100 KiB.
const CONFIGURATION_BYTES_MAX: usize = 1 << 20;

#[derive(Deserialize)]
struct Written {
    #[serde(flatten)]
    platform: Option<Platform>,
    created: Option<String>,
    config: Option<Execution>,
    history: Option<Vec<History>>,
    /// Only images have it.
    #[serde(rename = "rootfs")]
    _rootfs: serde::de::IgnoredAny,
}

/// Go writes `null` for what is empty.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Execution {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    user: Option<String>,
    working_dir: Option<String>,
    env: Option<Vec<String>>,
    exposed_ports: Option<BTreeMap<String, serde::de::IgnoredAny>>,
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct History {
    #[serde(default)]
    created_by: String,
    #[serde(default)]
    empty_layer: bool,
}

/// The configuration of an image; `None` if the manifest is not that of an image, or if the configuration is not at
/// hand.
pub(super) async fn configuration(
    gate: Gate<'_>,
    context: &RequestContext,
    manifest: &[u8],
) -> Option<ImageConfiguration> {
    let manifest: ImageManifest = serde_json::from_slice(manifest).ok()?;
    let written = gate.blob_bytes(context, &manifest.config.digest, CONFIGURATION_BYTES_MAX).await.ok()??;
    read(&manifest, &written)
}

fn read(manifest: &ImageManifest, written: &[u8]) -> Option<ImageConfiguration> {
    let Written { platform, created, config, history, .. } = serde_json::from_slice(written).ok()?;
    let config = config.unwrap_or_default();
    Some(ImageConfiguration {
        platform: platform.map(|platform| platform.to_string()),
        created,
        entrypoint: config.entrypoint.unwrap_or_default(),
        command: config.cmd.unwrap_or_default(),
        user: config.user.unwrap_or_default(),
        working_directory: config.working_dir.unwrap_or_default(),
        environment: config.env.unwrap_or_default(),
        ports: config.exposed_ports.unwrap_or_default().into_keys().collect(),
        labels: config.labels.unwrap_or_default(),
        steps: steps(&manifest.layers, history.unwrap_or_default()),
    })
}

/// Joins the history with the layers. Some tools write no history, or only a part of it; the layers without one come
/// last.
fn steps(layers: &[Descriptor], history: Vec<History>) -> Vec<Step> {
    let mut layers = layers.iter();
    let of_layer = |command: String, layer: Option<&Descriptor>| Step {
        command,
        layer: layer.map(|layer| layer.digest.clone()),
        size: layer.map(|layer| layer.size),
    };
    let mut steps: Vec<Step> = Vec::new();
    for History { created_by, empty_layer } in history {
        let layer = if empty_layer { None } else { layers.next() };
        steps.push(of_layer(readable(&created_by), layer));
    }
    steps.extend(layers.map(|layer| of_layer(String::new(), Some(layer))));
    steps
}

/// A command without the shell that docker's older builder wrote in front of it.
fn readable(command: &str) -> String {
    let command = command.trim();
    match command.strip_prefix("/bin/sh -c ") {
        Some(instruction) if instruction.trim_start().starts_with("#(nop)") => {
            instruction.trim_start().trim_start_matches("#(nop)").trim().to_owned()
        }
        Some(run) => format!("RUN {}", run.trim()),
        None => command.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use dockless_oci::Digest;

    use super::*;

    fn manifest(layers: usize) -> ImageManifest {
        let descriptor = |text: &str| Descriptor::new("a/b", Digest::sha256(text.as_bytes()), 7);
        let layers = (0..layers).map(|number| descriptor(&number.to_string())).collect();
        ImageManifest::artifact("a/b", descriptor("config"), layers)
    }

    #[test]
    fn steps_are_joined_with_their_layers() {
        let written = br#"{"architecture":"arm","os":"linux","variant":"v7","rootfs":{},
            "config":{"Cmd":["sh"],"Env":null,"ExposedPorts":{"80/tcp":{}}},
            "history":[{"created_by":"/bin/sh -c #(nop) ADD file:1 in / "},
                       {"created_by":"/bin/sh -c #(nop)  CMD [\"sh\"]","empty_layer":true},
                       {"created_by":"/bin/sh -c apt-get update"}]}"#;
        let image = read(&manifest(3), written).unwrap();
        assert_eq!(image.platform.as_deref(), Some("linux/arm/v7"));
        assert_eq!(
            (&image.command[..], &image.ports[..]),
            (&["sh".to_owned()][..], &["80/tcp".to_owned()][..])
        );
        let steps: Vec<_> = image.steps.iter().map(|step| (step.command.as_str(), step.size)).collect();
        let expected = [
            ("ADD file:1 in /", Some(7)),
            ("CMD [\"sh\"]", None),
            ("RUN apt-get update", Some(7)),
            ("", Some(7)),
        ];
        assert_eq!(steps, expected);
    }

    #[test]
    fn configurations_of_other_artifacts_are_none() {
        for written in ["{}", "[]", "x", r#"{"name":"a chart","version":"1"}"#] {
            assert_eq!(read(&manifest(1), written.as_bytes()), None, "{written}");
        }
    }
}
