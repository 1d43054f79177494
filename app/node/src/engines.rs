//! The container engines of this machine as sources of the registry.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use dockless_config::Settings;
use dockless_engines::{Engine, EngineMetrics, EngineSettings};
use dockless_oci::Digest;
use dockless_registry::access::Access;
use dockless_registry::{Registry, SourceKind};
use dockless_runtime::disk::remove_tree;
use dockless_runtime::{Disk, MetricRegistry, Runtime};
use dockless_store::DataDirectory;
use dockless_tls::machine_names;

use super::bind::Bound;

/// The host names by which clients may call this node in the names of images: its names and addresses with its ports.
pub(super) fn own_hosts(disk: &dyn Disk, settings: &Settings, bound: &[Bound]) -> Vec<String> {
    let names = machine_names(disk, &settings.tls.names);
    let ports = bound.iter().filter_map(|bound| match bound {
        Bound::Tcp(_, address) => Some(address.port()),
        Bound::Unix(..) | Bound::PassedUnix(..) => None,
    });
    let mut hosts: Vec<String> =
        ports.flat_map(|port| names.iter().map(move |name| format!("{name}:{port}"))).collect();
    // The default port of HTTPS is omitted.
    hosts.extend(hosts.clone().iter().filter_map(|host| host.strip_suffix(":443")).map(str::to_owned));
    hosts.extend(settings.tls.domains.iter().flat_map(|name| [name.clone(), format!("{name}:443")]));
    let public = settings.http.public_url.as_deref().and_then(|url| url.split_once("://"));
    hosts.extend(public.map(|(_, rest)| rest.split('/').next().unwrap_or_default().to_owned()));
    hosts
}

/// Creates a source for each engine, which `access` protects. Images under `own_hosts` are not listed. The engines are
/// not contacted yet, so they may be down.
pub(super) fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
    access: &Arc<Access>,
    metrics: &MetricRegistry,
    own_hosts: &[String],
) -> Vec<Arc<Engine>> {
    let engines = settings.engines(|address| directory.engines().join(spool_name(address)));
    forget_others(runtime, directory, &engines);
    if engines.is_empty() {
        return Vec::new();
    }
    let metrics = EngineMetrics::new(metrics);
    let open = |engine| {
        let engine = Engine::new(runtime.clone(), engine, access.clone(), &metrics);
        Arc::new(engine.hiding(own_hosts.to_vec()))
    };
    engines.into_iter().map(open).collect()
}

/// Checks the engines in the background and logs which ones do not answer, and why.
pub(super) fn warn_of_problems(runtime: &Runtime, registry: &Registry) {
    let registry = registry.clone();
    runtime.spawn("look at engines", async move {
        let reports = registry.sources().await;
        for report in reports.into_iter().filter(|report| report.traits.kind == SourceKind::Engine) {
            if let Some(problem) = report.status.problem {
                tracing::warn!("the images of an engine are unavailable for now: {problem}");
            }
        }
    });
}

/// The directory of an engine: unique for its address, and short enough for a file name.
fn spool_name(address: &str) -> String {
    Digest::sha256(address.as_bytes()).hex().to_owned()
}

/// Deletes cached layers of engines that are no longer configured, in the background.
fn forget_others(runtime: &Runtime, directory: &DataDirectory, engines: &[EngineSettings]) {
    let kept: Vec<_> = engines.iter().map(|engine| engine.spool.clone()).collect();
    let (disk, parent) = (runtime.disk.clone(), directory.engines());
    let within = runtime.clone();
    runtime.spawn("forget engines", async move {
        let removed = within.blocking("forget engines", move || {
            remove_others(&*disk, &parent, |path| kept.iter().any(|kept| kept == path))
        });
        if let Ok(Err(error)) = removed.await {
            tracing::warn!(%error, "cannot remove the cached layers of engines that are no longer configured");
        }
    });
}

/// Deletes everything in `parent` that is not in `kept`.
fn remove_others(disk: &dyn Disk, parent: &Path, kept: impl Fn(&Path) -> bool) -> std::io::Result<()> {
    let entries = match disk.list(parent) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let paths = entries.into_iter().map(|entry| parent.join(entry.name));
    paths.filter(|path| !kept(path)).try_for_each(|path| remove_tree(disk, &path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dockless_runtime::disk::{RealDisk, write_file_durable};

    #[test]
    fn only_layers_of_removed_engines_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let parent = directory.path().join("engines");
        remove_others(&RealDisk, &parent, |_| false).unwrap();
        let names = ["unix:///run/a.sock", "unix:///run/b.sock"].map(spool_name);
        for name in &names {
            RealDisk.create_dir_all(&parent.join(name).join("blobs")).unwrap();
            write_file_durable(&RealDisk, &parent.join(name).join("blobs/x"), b"x", false).unwrap();
        }
        remove_others(&RealDisk, &parent, |path| path.ends_with(&names[0])).unwrap();
        let left = RealDisk.list(&parent).unwrap();
        assert_eq!(left.len(), 1);
        assert!(parent.join(&left[0].name).ends_with(&names[0]));
    }
}
