//! Translates between the manifest of an ACI and the configuration of an OCI image.

use dockless_oci::Digest;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{AciName, architecture_of_appc, architecture_of_oci};
use crate::formats::image::Image;

/// The version of the specification that the manifests follow.
const VERSION: &str = "0.8.11";

/// The member of a configuration that keeps the manifest of an image that was pushed as ACI.
const ORIGINAL: &str = "appc_manifest";

/// A manifest that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// Not an image manifest.
    #[error("the manifest in the ACI is not an image manifest: {0}")]
    Invalid(String),
    /// It needs something that images here cannot express.
    #[error("the manifest in the ACI has a {0}, which is not supported")]
    Unsupported(&'static str),
    /// The image has another name than its address.
    #[error("the manifest in the ACI is of {found}, but it was pushed as {expected}")]
    OtherName {
        /// The name in the manifest.
        found: String,
        /// The name that belongs to the address.
        expected: String,
    },
}

/// A name with a value.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Pair {
    name: String,
    value: String,
}

/// Another image whose files are below those of this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// The name, with its host.
    pub name: String,
    /// The version; `latest` if the manifest names none.
    pub version: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Written {
    ac_kind: String,
    name: String,
    #[serde(default)]
    labels: Vec<Pair>,
    #[serde(default)]
    annotations: Vec<Pair>,
    #[serde(default)]
    dependencies: Vec<WrittenDependency>,
    #[serde(default)]
    path_whitelist: Option<Vec<String>>,
    app: Option<App>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WrittenDependency {
    image_name: String,
    #[serde(default)]
    labels: Vec<Pair>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct App {
    #[serde(default)]
    exec: Vec<String>,
    #[serde(default)]
    user: String,
    #[serde(default)]
    group: String,
    #[serde(default)]
    working_directory: String,
    #[serde(default)]
    environment: Vec<Pair>,
    #[serde(default)]
    mount_points: Vec<MountPoint>,
    #[serde(default)]
    ports: Vec<Port>,
}

#[derive(Deserialize)]
struct MountPoint {
    path: String,
}

#[derive(Deserialize)]
struct Port {
    protocol: String,
    port: u32,
}

impl Written {
    fn read(manifest: &str) -> Result<Self, ManifestError> {
        let read: Self =
            serde_json::from_str(manifest).map_err(|error| ManifestError::Invalid(error.to_string()))?;
        if read.ac_kind != "ImageManifest" {
            return Err(ManifestError::Invalid(format!("its acKind is {:?}", read.ac_kind)));
        }
        if read.path_whitelist.as_ref().is_some_and(|paths| !paths.is_empty()) {
            return Err(ManifestError::Unsupported("pathWhitelist"));
        }
        Ok(read)
    }
}

/// The dependencies of a pushed image, the lowest first.
pub fn dependencies(manifest: &str) -> Result<Vec<Dependency>, ManifestError> {
    let dependency = |WrittenDependency { image_name, labels }: WrittenDependency| {
        let version = labels.into_iter().find(|label| label.name == "version").map(|label| label.value);
        Dependency { name: image_name, version: version.unwrap_or_else(|| "latest".to_owned()) }
    };
    Ok(Written::read(manifest)?.dependencies.into_iter().map(dependency).collect())
}

/// The configuration of a pushed image with these uncompressed layers. `name` is the name that belongs to its address.
pub fn configuration(manifest: &str, name: &AciName, layers: &[Digest]) -> Result<Vec<u8>, ManifestError> {
    let written = Written::read(manifest)?;
    if written.name != name.as_str() {
        let expected = name.as_str().to_owned();
        return Err(ManifestError::OtherName { found: written.name, expected });
    }
    let value = |pairs: &[Pair], name: &str| {
        pairs.iter().find(|pair| pair.name == name).map(|pair| pair.value.clone())
    };
    let mut configuration = Map::new();
    let architecture = value(&written.labels, "arch").unwrap_or_else(|| "amd64".to_owned());
    configuration.insert("architecture".to_owned(), json!(architecture_of_oci(&architecture)));
    configuration
        .insert("os".to_owned(), json!(value(&written.labels, "os").unwrap_or_else(|| "linux".to_owned())));
    for (member, annotation) in [("created", "created"), ("author", "authors")] {
        if let Some(value) = value(&written.annotations, annotation) {
            configuration.insert(member.to_owned(), json!(value));
        }
    }
    if let Some(app) = written.app {
        configuration.insert("config".to_owned(), execution(&app));
    }
    configuration.insert("rootfs".to_owned(), json!({ "type": "layers", "diff_ids": layers }));
    configuration.insert(ORIGINAL.to_owned(), json!(manifest));
    Ok(serde_json::to_vec(&configuration).expect("JSON values always serialise"))
}

fn execution(app: &App) -> Value {
    let user = match (app.user.as_str(), app.group.as_str()) {
        (user, "") => user.to_owned(),
        (user, group) => format!("{user}:{group}"),
    };
    let environment: Vec<String> =
        app.environment.iter().map(|Pair { name, value }| format!("{name}={value}")).collect();
    let ports: Map<String, Value> =
        app.ports.iter().map(|port| (format!("{}/{}", port.port, port.protocol), json!({}))).collect();
    let volumes: Map<String, Value> =
        app.mount_points.iter().map(|point| (point.path.clone(), json!({}))).collect();
    json!({
        "Cmd": app.exec,
        "User": user,
        "Env": environment,
        "WorkingDir": app.working_directory,
        "ExposedPorts": ports,
        "Volumes": volumes,
    })
}

/// The manifest of an image as ACI. The same image, name and version always give the same bytes.
#[must_use]
pub fn manifest(image: &Image, name: &AciName, version: &str) -> Vec<u8> {
    let os = image.text("os").unwrap_or("linux");
    let architecture = architecture_of_appc(image.text("architecture").unwrap_or("amd64"));
    let original =
        image.text(ORIGINAL).and_then(|text| serde_json::from_str::<Map<String, Value>>(text).ok());
    let mut manifest = original.unwrap_or_else(|| generated(image));
    // The files of dependencies are among those of the image.
    manifest.remove("dependencies");
    let mut labels = match manifest.remove("labels") {
        Some(Value::Array(labels)) => labels,
        _ => Vec::new(),
    };
    for (name, value) in [("version", version), ("os", os), ("arch", architecture)] {
        match labels.iter_mut().find(|label| label["name"] == name) {
            Some(label) if name == "version" => label["value"] = json!(value),
            Some(_) => {}
            None => labels.push(json!({ "name": name, "value": value })),
        }
    }
    manifest.insert("labels".to_owned(), json!(labels));
    manifest.insert("name".to_owned(), json!(name.as_str()));
    serde_json::to_vec(&manifest).expect("JSON values always serialise")
}

fn generated(image: &Image) -> Map<String, Value> {
    let mut manifest = Map::new();
    manifest.insert("acKind".to_owned(), json!("ImageManifest"));
    manifest.insert("acVersion".to_owned(), json!(VERSION));
    let annotations = [("created", "created"), ("authors", "author")];
    let annotations: Vec<Value> = annotations
        .iter()
        .filter_map(|(name, member)| Some((name, image.text(member).filter(|text| !text.is_empty())?)))
        .map(|(name, value)| json!({ "name": name, "value": value }))
        .collect();
    if !annotations.is_empty() {
        manifest.insert("annotations".to_owned(), json!(annotations));
    }
    if let Some(app) = image.configuration.get("config").and_then(app) {
        manifest.insert("app".to_owned(), app);
    }
    manifest
}

/// How an image runs; `None` if it has no command.
fn app(execution: &Value) -> Option<Value> {
    let texts = |name: &str| -> Vec<&str> {
        let values = execution.get(name).and_then(Value::as_array);
        values.into_iter().flatten().filter_map(Value::as_str).collect()
    };
    let keys = |name: &str| -> Vec<&str> {
        let members = execution.get(name).and_then(Value::as_object);
        members.into_iter().flat_map(Map::keys).map(String::as_str).collect()
    };
    let command = command(&[texts("Entrypoint"), texts("Cmd")].concat())?;
    let user = execution.get("User").and_then(Value::as_str).unwrap_or_default();
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    let or_root = |name: &str| if name.is_empty() { "0".to_owned() } else { name.to_owned() };
    let environment = texts("Env").into_iter().filter_map(|pair| pair.split_once('='));
    let environment: Vec<Value> = environment
        .filter(|(name, _)| is_variable(name))
        .map(|(name, value)| json!({ "name": name, "value": value }))
        .collect();
    let ports = keys("ExposedPorts").into_iter().filter_map(|port| {
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        let number: u16 = number.parse().ok()?;
        Some(json!({ "name": format!("{number}-{protocol}"), "protocol": protocol, "port": number }))
    });
    let mounts = keys("Volumes")
        .into_iter()
        .enumerate()
        .map(|(position, path)| json!({ "name": format!("volume-{position}"), "path": path }));
    let mut app = json!({
        "exec": command,
        "user": or_root(user),
        "group": or_root(group),
        "environment": environment,
        "ports": ports.collect::<Vec<_>>(),
        "mountPoints": mounts.collect::<Vec<_>>(),
    });
    let directory = execution.get("WorkingDir").and_then(Value::as_str).unwrap_or_default();
    if directory.starts_with('/') {
        app["workingDirectory"] = json!(directory);
    }
    Some(app)
}

/// The command with an absolute path, as AppC needs it. A shell looks for other programs.
fn command(words: &[&str]) -> Option<Vec<String>> {
    if words.first()?.starts_with('/') {
        return Some(words.iter().map(ToString::to_string).collect());
    }
    let quoted: Vec<String> = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
    Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), format!("exec {}", quoted.join(" "))])
}

fn is_variable(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
