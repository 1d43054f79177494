//! cosign 3 as Debian unstable packages it. Building it beside cosign 2 would take minutes.

use std::fs;
use std::path::Path;

use super::trixie::mirror;
use crate::program::Program;

/// Unpacks the program as `cosign3` among the tools, unless it is there. The machine's own sources stay as they are.
pub(crate) fn fetch(tools: &Path) -> Result<(), String> {
    let (program, work) = (tools.join("cosign3"), tools.join("unstable"));
    if program.is_file() {
        return Ok(());
    }
    let failed = |error: std::io::Error| format!("{}: {error}", work.display());
    let folder = work.display();
    fs::create_dir_all(work.join("lists/partial")).map_err(failed)?;
    let source =
        format!("deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {} sid main\n", mirror()?);
    let settings = format!(
        "Dir::Etc::SourceList \"{folder}/sources.list\"; Dir::Etc::SourceParts \"/dev/null\"; Dir::Cache \"{folder}\";\n\
         Dir::State::Lists \"{folder}/lists\"; Acquire::Languages \"none\"; APT::Sandbox::User \"root\";\n"
    );
    fs::write(work.join("sources.list"), source)
        .and(fs::write(work.join("apt.conf"), settings))
        .map_err(failed)?;
    for words in [&["update"][..], &["download", "cosign"]] {
        Program::new("apt-get", "a Debian system")
            .arguments(["--quiet", "--config-file", "apt.conf"])
            .arguments(words)
            .within(&work)
            .run()?;
    }
    Program::new("sh", "a shell")
        .arguments(["-c", "dpkg-deb --extract cosign_3.*.deb root"])
        .within(&work)
        .run()?;
    fs::rename(work.join("root/usr/bin/cosign"), &program).map_err(failed)?;
    fs::remove_dir_all(&work).map_err(failed)
}
