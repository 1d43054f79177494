//! The packages of the workspace, as cargo describes them, and the arguments that select their tests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::program::Program;

/// The package of the binary.
pub(crate) const PRODUCT: &str = "dockless";

/// The package whose tests run the binary, although it does not depend on it.
pub(crate) const PRODUCT_TESTS: &str = "dockless-tests";

#[derive(Deserialize)]
pub(crate) struct Workspace {
    pub(crate) packages: Vec<Package>,
    pub(crate) target_directory: PathBuf,
    workspace_root: PathBuf,
}

#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) dependencies: Vec<Dependency>,
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    /// `dev` or `build`; none for an ordinary dependency.
    pub(crate) kind: Option<String>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    /// Whether `cargo test` runs it by default.
    test: bool,
}

impl Workspace {
    pub(crate) fn read(root: &Path) -> Result<Self, String> {
        let text = Program::cargo(root)
            .arguments(["metadata", "--no-deps", "--format-version=1", "--locked"])
            .output()?;
        serde_json::from_str(&text).map_err(|error| format!("cargo metadata: {error}"))
    }

    /// The path of the binary that the tests run.
    pub(crate) fn binary(&self) -> PathBuf {
        self.target_directory.join("debug").join(PRODUCT)
    }

    /// The folder with a package's files, from the root. Of the root package, it is `src`.
    pub(crate) fn folder<'a>(&self, package: &'a Package) -> &'a Path {
        let folder =
            package.manifest_path.parent().and_then(|path| path.strip_prefix(&self.workspace_root).ok());
        folder.filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("src"))
    }

    /// The package that is called `net/swarm`, `swarm` or `dockless-swarm`.
    pub(crate) fn find(&self, word: &str) -> Option<&Package> {
        self.packages.iter().find(|package| {
            let folder = self.folder(package);
            package.name == word
                || folder == Path::new(word)
                || folder.file_name().is_some_and(|name| name == word)
        })
    }

    pub(crate) fn all(&self) -> Selection<'_> {
        Selection(self.packages.iter().collect())
    }
}

/// Some packages of the workspace.
pub(crate) struct Selection<'a>(pub(crate) Vec<&'a Package>);

impl Selection<'_> {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|package| package.name == name)
    }

    pub(crate) fn without(&self, names: &[&str]) -> Self {
        Self(self.0.iter().copied().filter(|package| !names.contains(&package.name.as_str())).collect())
    }

    /// The arguments of cargo that select the packages.
    pub(crate) fn packages(&self) -> Vec<String> {
        self.0.iter().map(|package| format!("--package={}", package.name)).collect()
    }

    /// The arguments of cargo that select their tests; empty if they have none.
    ///
    /// Each target is named, because `--tests` would make cargo ignore a further `--test=clients`.
    pub(crate) fn tests(&self) -> Vec<String> {
        let mut arguments = BTreeSet::new();
        for package in &self.0 {
            for target in package.targets.iter().filter(|target| target.test) {
                arguments.insert(format!("--package={}", package.name));
                arguments.insert(match target.kind.concat().as_str() {
                    "lib" => "--lib".to_owned(),
                    kind => format!("--{kind}={}", target.name),
                });
            }
        }
        arguments.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_is_found_by_its_folder_or_name() {
        let workspace = Workspace::read(&crate::root()).unwrap();
        for word in ["swarm", "net/swarm", "net/swarm/", "dockless-swarm"] {
            assert_eq!(workspace.find(word).unwrap().name, "dockless-swarm");
        }
        assert!(workspace.find("net").is_none() && workspace.find("").is_none());
    }

    #[test]
    fn only_targets_with_tests_are_selected() {
        let workspace = Workspace::read(&crate::root()).unwrap();
        let tests =
            |words: &[&str]| Selection(words.iter().flat_map(|word| workspace.find(word)).collect()).tests();
        assert_eq!(tests(&["meta", "sha256"]), ["--lib", "--package=dockless-meta"]);
        assert_eq!(
            tests(&["tests", "xtask"]),
            ["--example=xtask", "--package=dockless-tests", "--package=xtask", "--test=it"]
        );
        assert!(tests(&["sha256"]).is_empty());
    }
}
