//! Each external check of `verify` rejects an example that violates a rule in this project's `clippy.toml`,
//! `deny.toml`, `rustfmt.toml` or lints.
//!
//! Only `cargo xtask verify` runs these tests, which need clippy, rustfmt or `cargo-deny`, because
//! `cargo xtask test` must work with only Rust and a C compiler.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A crate in its own temporary directory.
pub(crate) struct ExampleCrate(PathBuf);

impl ExampleCrate {
    /// Creates a crate that satisfies all rules except for `source`.
    pub(crate) fn new(name: &str, source: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("dockless-example-{}-{name}", std::process::id()));
        fs::create_dir_all(folder.join("src")).unwrap();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        fs::create_dir_all(folder.join(".cargo")).unwrap();
        for rules in ["clippy.toml", "deny.toml", "rustfmt.toml", ".cargo/config.toml", ".cargo/compile"] {
            fs::copy(root.join(rules), folder.join(rules)).unwrap();
        }
        let workspace: toml::Table = fs::read_to_string(root.join("Cargo.toml")).unwrap().parse().unwrap();
        let lints = toml::to_string(&workspace["workspace"]["lints"]["clippy"]).unwrap();
        let rust = toml::to_string(&workspace["workspace"]["lints"]["rust"]).unwrap();
        let manifest = format!(
            "[package]\nname = \"example\"\nversion = \"0.1.0\"\nedition = \"2024\"\nlicense = \"Apache-2.0\"\npublish = false\n\n\
             [workspace]\n\n[lints.clippy]\n{lints}\n[lints.rust]\n{rust}\n[dependencies]\n"
        );
        fs::write(folder.join("Cargo.toml"), manifest).unwrap();
        fs::write(folder.join("src/lib.rs"), format!("//! An example crate.\n\n{source}")).unwrap();
        Self(folder)
    }

    /// Its folder, with a lock file.
    pub(crate) fn folder(&self) -> &Path {
        assert!(self.cargo(&["generate-lockfile", "--offline"]).0);
        &self.0
    }

    /// The variables of a checked build in its own folder.
    pub(crate) fn variables(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = Vec::from(crate::build::checked_variables(&self.0));
        variables.push(("CARGO_TARGET_DIR", self.0.join("target").into()));
        variables
    }

    fn depends_on(self, line: &str) -> Self {
        let path = self.0.join("Cargo.toml");
        let manifest = fs::read_to_string(&path).unwrap();
        fs::write(path, format!("{manifest}{line}\n")).unwrap();
        self
    }

    /// Adds another crate on which it can depend.
    fn with_crate(self, name: &str, license: &str) -> Self {
        let folder = self.0.join(name);
        fs::create_dir_all(folder.join("src")).unwrap();
        let manifest = format!(
            "[package]\nname = \"{name}\"\nversion = \"0.1.0\"\nedition = \"2024\"\nlicense = \"{license}\"\n"
        );
        fs::write(folder.join("Cargo.toml"), manifest).unwrap();
        fs::write(folder.join("src/lib.rs"), "//! A crate.\n").unwrap();
        self
    }

    /// Runs cargo. Returns whether it succeeded, and its output.
    fn cargo(&self, arguments: &[&str]) -> (bool, String) {
        let mut command = Command::new("cargo");
        command.current_dir(&self.0).args(arguments).env("RUSTDOCFLAGS", "-D warnings");
        command.envs(self.variables());
        let output = command.output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
    }

    #[track_caller]
    fn is_rejected(&self, arguments: &[&str], because: &str) {
        let (passed, output) = self.cargo(arguments);
        assert!(!passed && output.contains(because), "{arguments:?} should fail with {because:?}:\n{output}");
    }

    /// The debug build gives the warning on which `verify` fails.
    #[track_caller]
    fn build_warns(&self, because: &str) {
        let (_, output) = self.cargo(&BUILD);
        let has_warned = output.lines().any(|line| crate::build::warned_crate(line).is_some());
        assert!(has_warned && output.contains(because), "the build should warn of {because:?}:\n{output}");
    }

    #[track_caller]
    fn passes(&self, arguments: &[&str]) {
        let (passed, output) = self.cargo(arguments);
        assert!(passed, "{arguments:?}:\n{output}");
    }
}

impl Drop for ExampleCrate {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

const CLIPPY: [&str; 4] = ["clippy", "--", "-D", "warnings"];
const BUILD: [&str; 1] = ["build"];
const CORRECT: &str = "/// Adds one.\n#[must_use]\npub const fn next(number: u8) -> Option<u8> {\n    number.checked_add(1)\n}\n";

#[test]
#[ignore = "cargo xtask verify runs it: it needs clippy"]
fn lints_accept_a_correct_crate() {
    let crate_ = ExampleCrate::new("correct", CORRECT);
    for arguments in [&["fmt", "--check"][..], &CLIPPY, &BUILD, &["doc", "--no-deps"]] {
        crate_.passes(arguments);
    }
}

#[test]
#[ignore = "cargo xtask verify runs it: it needs clippy"]
fn lints_reject_banned_functions_and_constructs() {
    for (name, body, because) in [
        (
            "files",
            "pub fn f() -> bool { std::fs::read(\"x\").is_ok() }",
            "go through dockless_runtime's Disk",
        ),
        (
            "time",
            "pub fn f() -> std::time::Instant { std::time::Instant::now() }",
            "ask dockless_runtime's Clock",
        ),
        (
            "waits",
            "pub fn f() { std::thread::sleep(std::time::Duration::ZERO); }",
            "wait on dockless_runtime's Clock",
        ),
        ("threads", "pub fn f() { drop(std::thread::spawn(|| ())); }", "start tasks"),
        ("queues", "pub fn f() { drop(std::sync::mpsc::channel::<u8>()); }", "bound it"),
        (
            "environment",
            "pub fn f() -> bool { std::env::var(\"X\").is_ok() }",
            "only app/config reads the environment",
        ),
        ("unwrap", "pub fn f(x: Option<u8>) -> u8 { x.unwrap() }", "unwrap"),
        ("print", "pub fn f() { println!(\"x\"); }", "println"),
        ("unsafe", "pub fn f() -> u8 { unsafe { *std::ptr::null::<u8>() } }", "unsafe"),
    ] {
        let crate_ = ExampleCrate::new(name, &format!("/// Breaks a rule.\n{body}\n"));
        crate_.is_rejected(&CLIPPY, because);
        crate_.build_warns(because);
    }
}

#[test]
#[ignore = "cargo xtask verify runs it: it needs rustfmt"]
fn lints_reject_wrong_formatting_and_broken_links() {
    ExampleCrate::new("format", "/// Adds one.\npub  const fn next( ) { }\n")
        .is_rejected(&["fmt", "--check"], "Diff");
    let broken = ExampleCrate::new("link", "/// As [`Nothing`].\npub const fn next() {}\n");
    broken.is_rejected(&["doc", "--no-deps"], "unresolved link");
}

#[test]
#[ignore = "cargo xtask verify runs it: it needs cargo-deny"]
fn deny_rejects_licences_bans_and_sources() {
    let deny = |what| ["deny", "check", what];
    ExampleCrate::new("permitted", CORRECT).passes(&["deny", "check", "bans", "licenses", "sources"]);
    let licence = ExampleCrate::new("licence", CORRECT)
        .with_crate("copyleft", "GPL-3.0-only")
        .depends_on("copyleft = { path = \"copyleft\" }");
    licence.is_rejected(&deny("licenses"), "rejected");
    let banned =
        ExampleCrate::new("ban", CORRECT).with_crate("axum", "MIT").depends_on("axum = { path = \"axum\" }");
    banned.is_rejected(&deny("bans"), "banned");
    let owner = ExampleCrate::new("owner", CORRECT)
        .with_crate("redb", "MIT")
        .depends_on("redb = { path = \"redb\" }");
    owner.is_rejected(&deny("bans"), "redb");

    let source = ExampleCrate::new("source", CORRECT).with_crate("remote", "MIT");
    let folder = source.0.join("remote");
    for words in [
        &["init", "--quiet"][..],
        &["add", "."],
        &["-c", "user.name=x", "-c", "user.email=x", "commit", "--quiet", "-m", "x"],
    ] {
        let git = Command::new("git").current_dir(&folder).args(words).status();
        assert!(git.expect("git is not installed: apt-get install git").success());
    }
    let line = format!("remote = {{ git = \"file://{}\" }}", folder.display());
    source.depends_on(&line).is_rejected(&deny("sources"), "source");
}
