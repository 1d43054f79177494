//! Lists containers with docker's API, which podman has too.

use std::collections::{BTreeMap, HashMap};

use dockless_fetch::SourceError;
use serde::Deserialize;

use super::api::{IMAGE_BYTES_MAX, LIST_BYTES_MAX, Row};
use crate::containers::{Container, ContainerImage, Containers, owner, parse_id};
use crate::socket::{LIST_TIME_MAX, Socket};

/// An entry of `GET /containers/json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    id: String,
    names: Option<Vec<String>>,
    /// The id of the image, if its name has gone to another one.
    image: String,
    #[serde(rename = "ImageID")]
    image_id: String,
    /// In seconds since 1970.
    created: u64,
    state: String,
    labels: Option<BTreeMap<String, String>>,
}

/// `GET /containers/{id}/json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    config: Config,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    image: String,
}

/// Only the images of containers that are not `known` are looked up.
pub(super) async fn list(socket: &Socket, known: &Containers) -> Result<Containers, SourceError> {
    let listed: Option<Vec<Listed>> =
        socket.json_within(LIST_TIME_MAX, "/containers/json?all=1", LIST_BYTES_MAX).await?;
    let listed = listed.ok_or_else(|| {
        SourceError::Refused(format!("the engine at {} has no list of containers", socket.address()))
    })?;
    let mut pulled_as = HashMap::new();
    let mut containers = Containers::new();
    for row in listed {
        let image = match known.get(&row.id) {
            Some(known) => Some(known.image.clone()),
            None => image_of(socket, &row, &mut pulled_as).await?,
        };
        // A container of a plain directory has no image.
        let Some(image) = image else { continue };
        let name = row.names.iter().flatten().next().map(|name| name.trim_start_matches('/').to_owned());
        let (namespace, workload) = row.labels.as_ref().and_then(owner).unzip();
        let container = Container {
            image,
            namespace,
            workload: workload.or(name),
            created_ms: row.created.saturating_mul(1000),
            is_running: matches!(&*row.state, "running" | "paused" | "restarting"),
        };
        containers.insert(row.id, container);
    }
    Ok(containers)
}

/// `pulled_as` remembers the names with digests of each image.
async fn image_of(
    socket: &Socket,
    row: &Listed,
    pulled_as: &mut HashMap<String, Vec<String>>,
) -> Result<Option<ContainerImage>, SourceError> {
    let Some(id) = parse_id(&row.image_id) else { return Ok(None) };
    if !pulled_as.contains_key(&row.image_id) {
        let image: Option<Row> = socket.json(&format!("/images/{id}/json"), IMAGE_BYTES_MAX).await?;
        pulled_as.insert(row.image_id.clone(), image.and_then(|image| image.digests).unwrap_or_default());
    }
    let mut name = row.image.clone();
    if parse_id(&name).is_some() {
        let inspected: Option<Inspected> =
            socket.json(&format!("/containers/{}/json", row.id), IMAGE_BYTES_MAX).await?;
        name = inspected.map_or(name, |inspected| inspected.config.image);
    }
    let names = pulled_as.get(&row.image_id).into_iter().flatten().map(String::as_str);
    Ok(ContainerImage::new(&name, names.chain([id.as_str()])))
}
