//! `registries.conf` of podman, skopeo, buildah and CRI-O (containers-registries.conf(5)).
//!
//! Only one `[[registry]]` table applies to an image, and a later file replaces a table whole. So the table in the
//! drop-in file of Dockless begins as a copy of the one that applied before.

use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, value};

use super::clients::{Node, Registry};
use crate::host::client_files::Machine;
use crate::host::client_files::edit::{EditError, Edits, parse, strings, unsupported};
use crate::host::client_files::record::FileChanges;

const MAIN: &str = "containers/registries.conf";
const DROP_INS: &str = "containers/registries.conf.d";

/// Makes the node the first mirror of a registry, instead of the node of an earlier run.
pub(super) fn add(
    edits: &mut Edits<'_>,
    node: &Node,
    registry: &Registry,
    record: &FileChanges,
) -> Result<(), Failure> {
    let (own, paths) = files(edits.machine)?;
    let is_generated = record.original(&own, &edits.machine.text(&own)?.unwrap_or_default()) == Some("");
    let mut applying: Option<(usize, Table, &Path)> = None;
    for path in paths.iter().filter(|path| **path != own || !is_generated) {
        let mut document = parse(path, &edits.text(path)?)?;
        let legacy = legacy_table(&document, registry);
        let tables = tables(&mut document, "registry").map_err(|why| unsupported(path, &why))?;
        for table in tables.iter().chain(&legacy) {
            if let Some(rank) = rank(table, registry)
                && applying.as_ref().is_none_or(|(best, ..)| rank >= *best)
            {
                applying = Some((rank, table.clone(), path));
            }
        }
    }
    // A table that would replace the copy, or that somebody wrote into the own file, is changed where it is.
    let in_place = applying.as_ref().filter(|(_, table, path)| {
        prefix(table) == registry.0 && path.parent() == own.parent() && **path >= *own
    });
    if let Some((.., path)) = in_place {
        return edits.toml(path, |root| {
            let mut own = tables(root, "registry")?.iter_mut().filter(|table| prefix(table) == registry.0);
            own.try_for_each(|table| add_mirror(table, node, registry))
        });
    }
    let mut copy = applying.map_or_else(Table::new, |(_, table, _)| settings_of(&table));
    copy["prefix"] = value(&registry.0);
    if copy.get("location").and_then(Item::as_str).is_none_or(str::is_empty) {
        copy["location"] = value(&registry.0);
    }
    edits.toml(&own, |root| {
        add_mirror(&mut copy, node, registry)?;
        let tables = tables(root, "registry")?;
        let earlier = tables.iter().position(|table| prefix(table) == registry.0);
        match earlier.and_then(|index| tables.get_mut(index)) {
            Some(earlier) => *earlier = copy,
            None => tables.push(copy),
        }
        Ok(())
    })
}

/// The registries that have the node as a mirror.
pub(crate) fn mirrored(machine: &Machine<'_>, node: &Node) -> Result<Vec<Registry>, Failure> {
    let mut registries = Vec::new();
    for path in files(machine)?.1 {
        let mut document = parse(&path, &machine.text(&path)?.unwrap_or_default())?;
        for table in tables(&mut document, "registry").map_err(|why| unsupported(&path, &why))?.iter_mut() {
            let Ok(registry) = prefix(table).parse::<Registry>() else { continue };
            let location = format!("{}/{}", node.host, registry.there());
            let mirrors = tables(table, "mirror").map_err(|why| unsupported(&path, &why))?;
            if mirrors.iter().any(|mirror| prefix(mirror) == location) && !registries.contains(&registry) {
                registries.push(registry);
            }
        }
    }
    Ok(registries)
}

/// The drop-in file of Dockless, and all files in the order in which podman reads them.
fn files(machine: &Machine<'_>) -> Result<(PathBuf, Vec<PathBuf>), Failure> {
    let system = machine.place(Path::new("/etc"));
    let user = machine.user.as_ref().filter(|_| !machine.shared).map(|user| machine.place(&user.dot_config));
    let own = user.as_ref().unwrap_or(&system).join(DROP_INS).join("dockless-mirror.conf");
    let directories = match user {
        Some(user) if machine.exists(&user.join(MAIN)) => vec![user],
        user => [system].into_iter().chain(user).collect(),
    };
    let mut paths = vec![directories[0].join(MAIN)];
    for directory in directories {
        paths.extend(machine.files(&directory.join(DROP_INS), "conf")?);
    }
    Ok((own, paths))
}

fn prefix(table: &Table) -> &str {
    let mut names = ["prefix", "location"].into_iter().filter_map(|key| table.get(key)?.as_str());
    names.find(|name| !name.is_empty()).unwrap_or_default().trim_end_matches('/')
}

/// How specific a table is for a whole registry; `None` if it does not apply.
fn rank(table: &Table, registry: &Registry) -> Option<usize> {
    let host = registry.0.split(':').next()?;
    match prefix(table) {
        prefix if prefix == registry.0 => Some(usize::MAX),
        prefix => prefix.strip_prefix('*').filter(|domain| host.ends_with(domain)).map(str::len),
    }
}

/// The settings of a registry in version 1 of the format, as a table of version 2.
fn legacy_table(document: &DocumentMut, registry: &Registry) -> Option<Table> {
    let lists = document.get("registries")?;
    let mut table = Table::from_iter([("prefix", value(&registry.0))]);
    for (list, key) in [("insecure", "insecure"), ("block", "blocked")] {
        if strings(lists.get(list).and_then(|list| list.get("registries"))).contains(&registry.0.as_str()) {
            table[key] = value(true);
        }
    }
    (table.len() > 1).then_some(table)
}

/// A table without the comments and the position that it had in its file.
fn settings_of(table: &Table) -> Table {
    let copy = |item: &Item| match item.as_array_of_tables() {
        Some(tables) => Item::ArrayOfTables(tables.iter().map(settings_of).collect()),
        None => item.clone(),
    };
    table.iter().map(|(key, item)| (key, copy(item))).collect()
}

/// The list of tables `key`, which is created if it is missing.
fn tables<'t>(parent: &'t mut Table, key: &str) -> Result<&'t mut ArrayOfTables, EditError> {
    let item = parent.entry(key).or_insert(toml_edit::array());
    *item = match std::mem::take(item).into_array_of_tables() {
        Ok(tables) => Item::ArrayOfTables(tables),
        Err(other) if other.as_array().is_some_and(|list| list.is_empty()) => toml_edit::array(),
        Err(other) => other,
    };
    item.as_array_of_tables_mut().ok_or_else(|| EditError::wrong_type(key, "a list of tables"))
}

fn add_mirror(table: &mut Table, node: &Node, registry: &Registry) -> Result<(), EditError> {
    let (mirrors, location) = (tables(table, "mirror")?, format!("{}/{}", node.host, registry.there()));
    if mirrors.iter().all(|mirror| prefix(mirror) != location) {
        let first = Table::from_iter([("location", value(location)), ("insecure", value(!node.https))]);
        *mirrors = [first].into_iter().chain(std::mem::take(mirrors)).collect();
    }
    Ok(())
}
