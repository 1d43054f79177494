//! Debian's static busybox, which gives the image a shell and tools for health checks and scripts.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::architecture::Architecture;
use crate::program::Program;

const PACKAGE: &str = "busybox-static";
const LICENCE: &str = "GPL-2.0-only";

/// Where Debian has the text of that licence.
const LICENCE_FILE: &str = "/usr/share/common-licenses/GPL-2";

/// The program for one architecture.
pub(crate) struct Busybox {
    pub(crate) bytes: Vec<u8>,
    /// The names under which it runs.
    pub(crate) tools: Vec<String>,
    /// The source packages of the program and of its libraries, as `NAME (= VERSION)`.
    pub(crate) sources: String,
    pub(crate) version: String,
    /// The copyright of the package, and the licence.
    pub(crate) licence: String,
    pub(crate) architecture: Architecture,
}

impl Busybox {
    /// Whether this machine can get the package.
    pub(crate) fn is_available() -> bool {
        apt_get().arguments(["--version"]).succeeds()
    }

    /// Downloads the current package into the target directory. Nothing is installed.
    pub(crate) fn download(target: &Path, architecture: Architecture) -> Result<Self, String> {
        let folder = target.join("busybox").join(architecture.name);
        let package = download_package(&folder, architecture)?;
        let dpkg = || Program::new("dpkg-deb", "the Debian package dpkg").within(&folder);
        dpkg().arguments(["--extract", &package, "files"]).run()?;
        let field = |format: &str| dpkg().arguments(["--show", "--showformat", format, &package]).output();
        // Later releases of Debian have all programs below `usr`.
        let paths = ["files/bin/busybox", "files/usr/bin/busybox"].map(|path| folder.join(path));
        let program = paths.iter().find(|path| path.is_file()).ok_or(format!("{package} has no busybox"))?;
        let list = if architecture == Architecture::own()? {
            Program::new(&program.to_string_lossy(), PACKAGE).arguments(["--list"]).output()?
        } else {
            Self::download(target, Architecture::own()?)?.tools.join("\n")
        };
        let read = |path: &Path| fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
        let copyright = read(&folder.join("files/usr/share/doc").join(PACKAGE).join("copyright"))?;
        Ok(Self {
            bytes: read(program)?,
            tools: list.lines().filter(|name| *name != "busybox").map(str::to_owned).collect(),
            sources: field("busybox (= ${source:Version}), ${Built-Using}")?,
            version: field("${Version}")?,
            licence: String::from_utf8_lossy(&[copyright, read(Path::new(LICENCE_FILE))?].concat()).into(),
            architecture,
        })
    }

    /// Its part of the image's notices.
    pub(crate) fn notice(&self) -> String {
        let Self { version, sources, licence, .. } = self;
        format!(
            "\n{}\nThe container image also has BusyBox ({LICENCE}), a separate program, unchanged from the Debian package\n\
             {PACKAGE} {version}. Its source is in these source packages of Debian, which `apt-get source NAME=VERSION`\n\
             downloads: {sources}\n\n{licence}",
            "=".repeat(80)
        )
    }

    /// Its component in a bill of materials of the format CycloneDX.
    pub(crate) fn component(&self) -> Value {
        let version = self.version.replace('+', "%2B");
        let purl = format!("pkg:deb/debian/{PACKAGE}@{version}?arch={}", self.architecture.name);
        json!({
            "type": "application", "bom-ref": purl, "name": PACKAGE, "version": self.version, "purl": purl,
            "description": format!("Only in the container image. Built from {}", self.sources),
            "licenses": [{ "expression": LICENCE }],
        })
    }
}

fn apt_get() -> Program {
    Program::new("apt-get", "Debian")
}

/// Returns the name of the file in `folder`. With its own lists, apt needs neither root nor a foreign architecture.
fn download_package(folder: &Path, architecture: Architecture) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    if folder.exists() {
        fs::remove_dir_all(folder).map_err(failed)?;
    }
    fs::create_dir_all(folder.join("lists/partial")).map_err(failed)?;
    let options = [
        format!("Dir::State::Lists={}", folder.join("lists").display()),
        format!("Dir::Cache={}", folder.display()),
        "Dir::State::Status=/dev/null".to_owned(),
        format!("APT::Architecture={}", architecture.name),
        format!("APT::Architectures={}", architecture.name),
        "APT::Sandbox::User=root".to_owned(),
    ];
    let apt = || apt_get().within(folder).arguments(options.iter().flat_map(|option| ["--option", option]));
    // Another source of packages may fail. If Debian's does, so does the download.
    let _is_complete = apt().arguments(["update"]).succeeds();
    apt().arguments(["download", PACKAGE]).output()?;
    let names = fs::read_dir(folder).map_err(failed)?.flatten().map(|entry| entry.file_name());
    let mut packages =
        names.filter_map(|name| name.into_string().ok()).filter(|name| name.starts_with(PACKAGE));
    packages.next().ok_or_else(|| format!("apt-get has not downloaded {PACKAGE}"))
}
