//! The third-party code that is linked into the node: its licence notices, and its software bill of materials.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::architecture::Architecture;
use crate::program::Program;
use crate::workspace::PRODUCT;

/// How the names of files with a licence or a notice begin.
const NOTICE_NAMES: [&str; 6] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE"];

/// Where Debian has the licence of glibc.
const LGPL: &str = "/usr/share/common-licenses/LGPL-2.1";

const INTRODUCTION: &str = "\
Dockless is under the Apache License 2.0. It contains the code that is listed here, under the licences that follow.
Where a licence offers a choice, Dockless uses the most permissive one.

The Rust standard library: MIT OR Apache-2.0, Copyright The Rust Project Contributors.

The static binaries and the container image also contain the GNU C Library (LGPL-2.1-or-later, Copyright Free Software
Foundation, Inc.), unchanged as Debian ships it, and parts of libgcc (GPL-3.0-or-later WITH GCC-exception-3.1). To link
Dockless with another version of them, run `cargo xtask image` in its sources.
";

/// The crates of all architectures, without those that only run during the build.
pub(crate) struct Linked(Vec<Crate>);

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Crate {
    name: String,
    version: String,
    license: Option<String>,
    authors: Vec<String>,
    repository: Option<String>,
    /// None for the crates of this workspace.
    source: Option<String>,
    manifest_path: PathBuf,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Crate>,
}

impl Linked {
    pub(crate) fn read(root: &Path) -> Result<Self, String> {
        let mut crates = BTreeSet::new();
        for target in Architecture::ALL.map(Architecture::target) {
            // The metadata alone would add what only tests and other members of the workspace need.
            let tree = Program::cargo(root)
                .arguments(["tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none"])
                .arguments(["--package", PRODUCT, "--target", &target])
                .output()?;
            let used: BTreeSet<Vec<&str>> =
                tree.lines().map(|line| line.split(' ').take(2).collect()).collect();
            let metadata = Program::cargo(root)
                .arguments(["metadata", "--locked", "--format-version=1", "--filter-platform", &target])
                .output()?;
            let Metadata { packages } =
                serde_json::from_str(&metadata).map_err(|error| format!("cargo metadata: {error}"))?;
            crates.extend(packages.into_iter().filter(|one| {
                one.source.is_some() && used.contains(&vec![&one.name[..], &format!("v{}", one.version)])
            }));
        }
        Ok(Self(crates.into_iter().collect()))
    }

    /// Each crate with its licence, and then each text once, with the files that have it.
    pub(crate) fn notices(&self) -> Result<String, String> {
        let (mut page, mut texts) = (format!("{INTRODUCTION}\n"), BTreeMap::<_, Vec<_>>::new());
        for one in &self.0 {
            let files = one.notice_files()?;
            let _ = write!(page, "{} {}: {}", one.name, one.version, one.licence()?);
            if files.is_empty() {
                let by = one.authors.iter().chain(&one.repository).map(String::as_str);
                let _ = write!(
                    page,
                    "; it has no file with a notice, and is by {}",
                    Vec::from_iter(by).join(", ")
                );
            }
            page.push('\n');
            for (name, text) in files {
                texts.entry(text).or_default().push(format!("{} {} ({name})", one.name, one.version));
            }
        }
        match fs::read_to_string(LGPL) {
            Ok(text) => texts.entry(text).or_default().push("the GNU C Library".to_owned()),
            Err(error) => eprintln!("warning: {LGPL}: {error}; the notices lack the licence of glibc"),
        }
        let mut texts = Vec::from_iter(texts.into_iter().map(|(text, users)| (users, text)));
        texts.sort();
        for (users, text) in texts {
            let _ = write!(page, "\n{}\n{}\n\n{text}\n", "=".repeat(80), users.join("\n"));
        }
        Ok(page)
    }

    /// The bill of materials in the format CycloneDX 1.5, with the components of other `programs` that ship.
    pub(crate) fn bill_of_materials(&self, programs: Vec<Value>) -> Result<Value, String> {
        let component = |one: &Crate| {
            let purl = format!("pkg:cargo/{}@{}", one.name, one.version.replace('+', "%2B"));
            Ok(json!({
                "type": "library", "bom-ref": purl, "name": one.name, "version": one.version, "purl": purl,
                "licenses": [{ "expression": one.licence()? }],
            }))
        };
        let product = json!({
            "type": "application", "name": PRODUCT, "version": env!("CARGO_PKG_VERSION"),
            "licenses": [{ "expression": env!("CARGO_PKG_LICENSE") }],
        });
        let mut components = self.0.iter().map(component).collect::<Result<Vec<_>, String>>()?;
        components.extend(programs);
        Ok(json!({
            "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": { "component": product },
            "components": components,
        }))
    }
}

impl Crate {
    /// An expression of SPDX. Old crates write a slash for `OR`.
    fn licence(&self) -> Result<String, String> {
        let licence = self.license.as_ref().ok_or_else(|| format!("{} names no licence", self.name))?;
        Ok(Vec::from_iter(licence.split('/').map(str::trim)).join(" OR "))
    }

    /// The names and texts of its notices, also those of the C libraries in its folders.
    fn notice_files(&self) -> Result<BTreeMap<String, String>, String> {
        let top = self.manifest_path.parent().unwrap_or(&self.manifest_path);
        let failed = |error: std::io::Error| format!("{}: {error}", top.display());
        let (mut folders, mut files) = (vec![top.to_owned()], BTreeMap::new());
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).map_err(failed)? {
                let path = entry.map_err(failed)?.path();
                let name = path.strip_prefix(top).unwrap_or(&path).display().to_string();
                if path.is_dir() {
                    folders.push(path);
                } else if is_notice(&name) {
                    let text = String::from_utf8_lossy(&fs::read(&path).map_err(failed)?).replace('\r', "");
                    files.insert(name, text.trim_matches('\n').to_owned());
                }
            }
        }
        Ok(files)
    }
}

/// Whether a path in a crate is that of a notice, or is in a folder such as `LICENSES`.
fn is_notice(path: &str) -> bool {
    let path = path.to_uppercase();
    !path.ends_with(".RS")
        && path.split('/').any(|name| NOTICE_NAMES.iter().any(|start| name.starts_with(start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linked_crates_and_their_c_libraries_have_notices_and_build_tools_have_none() {
        let linked = Linked::read(&crate::root()).unwrap();
        let notices = linked.notices().unwrap();
        for part in ["\ntokio 1.", "Tokio Contributors", "(aws-lc/LICENSE)", "(zstd/LICENSE)"] {
            assert!(notices.contains(part), "{part}");
        }
        let bill = linked.bill_of_materials(Vec::new()).unwrap();
        let has = |name: &str| bill["components"].as_array().unwrap().iter().any(|one| one["name"] == name);
        assert!(has("hyper") && !has("serde_derive") && !has("cc") && !has("dockless-store"));
        assert!(linked.0.iter().all(|one| !one.licence().unwrap().contains('/')));
    }
}
