//! Puts the keys of distribution and of the container image below those that the user has given Dockless.

use std::path::{Path, PathBuf};

use dockless_runtime::Disk;
use toml::{Table, Value};

use crate::container::{Container, DATA_FOLDER};
use crate::distribution::{Translation, Values};
use crate::environment::is_set;
use crate::{ConfigError, Settings, merge};

/// The keys from all places.
pub(crate) struct Layers<'a> {
    pub(crate) file: Table,
    /// Those of the environment and the flags.
    pub(crate) overrides: Table,
    /// The configuration file of distribution that was named.
    pub(crate) distribution: Option<&'a Path>,
    pub(crate) environment: &'a [(String, String)],
}

impl Layers<'_> {
    /// The keys that the user has given Dockless.
    pub(crate) fn own(&self) -> Table {
        let mut own = self.file.clone();
        merge(&mut own, self.overrides.clone());
        own
    }

    pub(crate) fn into_settings(self, disk: &dyn Disk) -> Result<Settings, ConfigError> {
        let (container, own) = (Container::find(disk, self.environment), self.own());
        let file = match &container {
            Some(container) => container.configuration(self.distribution, self.environment)?,
            None if self.distribution.is_none() => return settings(own),
            None => self.distribution.map(Path::to_owned),
        };
        let values = Values::read(disk, file.as_deref(), self.environment)?;
        let mut translation = Translation::of(disk, &values, &own, self.environment)?;
        let root = translation.root();
        let data = match &container {
            Some(container) => Some(container.data(&root)),
            None => translation.rest.directory.as_ref().map(|root| root.join(DATA_FOLDER)),
        };
        let is_in_root =
            data.as_ref().is_some_and(|data| data.starts_with(&root)) && !is_set(&self.overrides, "data");
        if values.is_given
            || (is_in_root && container.as_ref().is_some_and(|container| container.is_used(&root)))
        {
            translation.adopt_defaults();
        }
        // The image's addresses and data directory count like its variables: only distribution's keys let a file change them.
        let mut of_image = Table::new();
        if let Some(data) = data.map(|data| Value::from(data.to_string_lossy().as_ref())) {
            match container.is_some() && !translation.names_directory() {
                true => drop(of_image.insert("data".to_owned(), data)),
                false => translation.set("data", data),
            }
        }
        if container.is_some() && !translation.names_address() {
            of_image.insert("listen".to_owned(), vec!["0.0.0.0:5000", "[::]:5000"].into());
        }
        let chosen = [&self.overrides, &of_image, &translation.keys, &self.file]
            .map(|keys| keys.get("data")?.as_str());
        let chosen = chosen.into_iter().flatten().next().map(PathBuf::from);
        let has_its_storage = container.as_ref().is_some_and(|container| {
            container.is_used(&root) || chosen.as_ref().is_some_and(|data| data.starts_with(&root))
        });
        translation.rest.is_replaced = values.is_given || has_its_storage;
        if let (Some(container), Some(data)) = (&container, chosen) {
            if let Some(original) = container.original_of(&root, &data) {
                translation.rest.read_only_data = Some(original);
                crate::insert(&mut of_image, "read_only", true.into());
            } else if !container.keeps(&data) {
                guard_against_loss(&mut translation, container, &data, is_set(&own, "data"));
            }
        }
        let Translation { mut keys, mut rest, .. } = translation;
        [self.file, of_image, self.overrides].into_iter().for_each(|over| merge(&mut keys, over));
        rest.warnings.extend(crate::shared::periods::warnings(&keys.clone().into()));
        let mut settings = settings(keys)?;
        // Docker Hub has its own rules for names without a registry.
        let is_proxied = |name: &str| name != "docker.io" && rest.cache_of.as_deref() == Some(name);
        settings.upstream.iter_mut().for_each(|one| one.is_default = is_proxied(one.address.0.name()));
        if let Some(container) = &container
            && !settings.engine.load
        {
            settings.engine.addresses.retain(|address| !container.lacks_socket(address.0.path()));
        }
        Ok(Settings { distribution: rest, is_in_image: container.is_some(), ..settings })
    }
}

fn settings(keys: Table) -> Result<Settings, ConfigError> {
    keys.try_into().map_err(|error: toml::de::Error| ConfigError::Contradiction(error.to_string()))
}

/// Adapts the settings to a data directory that is lost with the container.
fn guard_against_loss(
    translation: &mut Translation<'_>,
    container: &Container<'_>,
    data: &Path,
    is_named: bool,
) {
    let root = translation.root();
    // The next container restores everything from the bucket.
    if translation.rest.has_bucket() {
        return;
    }
    if !is_named {
        translation.rest.unusable_mounts = container.fault_of_mounts(&root, data);
    }
    let Some(volume) = container.volume(&root) else { return };
    if container.is_read_only(&root) && !is_named {
        translation.set("read_only", true);
        return;
    }
    translation.rest.warnings.push(format!(
        "the data directory is in no mounted volume, and is lost with the container; copy it to `{}`, and create the \
         container anew without its anonymous volumes",
        volume.join(DATA_FOLDER).display()
    ));
}
