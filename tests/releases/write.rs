//! Writes the fixture of a release, with the binary that `DOCKLESS_BIN` names.

use dockless_testkit::command::run;
use dockless_testkit::machine::form;

use super::*;

/// Large enough to find the blobs that several data directories have.
const WINDOW_LOG: u32 = 27;

impl Fixture {
    /// Kills a node, so that its journal has to be replayed, and takes its data directory.
    fn take(&self, name: &str, mut machine: Machine) {
        machine.kill();
        // It only reserves space, does not compress, and is written again.
        std::fs::remove_file(machine.data().join("ballast")).unwrap();
        std::fs::rename(machine.data(), self.path(name)).unwrap();
    }

    fn save(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    async fn write_node(&self) {
        let mut node = Machine::new(Kind::Swarm);
        let objects = start_with_objects(&mut node);
        node.apply_settings(content::SETTINGS);
        Content::new().push(&node.client()).await;
        node.run(&["export", "--all", "--to", self.path("export").to_str().unwrap()]).expect(0);
        // A stop writes the tables, so that only the rest is in the journal alone.
        node.stop();
        node.start();
        objects.put("/files").send().await.expect(200);
        objects.put(OBJECT_PATH).body(OBJECT.to_vec()).send().await.expect(200);
        content::make_volume(&node);
        node.run(&["backup", self.path("backup").to_str().unwrap()]).expect(0);
        self.take("node", node);
    }

    async fn write_group(&self, kind: Kind) {
        let (content, group) = (Content::new(), kind.command());
        let mut members = self.new_members(kind);
        form(&mut members).await;
        let user = members[0].ok(&format!("user add {USER} --administrator"));
        self.save(&format!("{group}-password"), user["password"].as_str().unwrap());
        let login = members[0].ok(&format!("token add ci --for {USER}"));
        self.save(&format!("{group}-login"), login["token"].as_str().unwrap());
        members[0].apply_settings(&format!("access.accounts = true\n{}", content::SETTINGS));
        content.push(&self.client(kind, &members[0])).await;
        for member in &members {
            until("a member lacks the image", async || member.stores(&content.latest)).await;
        }
        match kind {
            Kind::Swarm => members[0].has_enough_copies().await,
            Kind::Cluster => settle(&members).await,
        }

        let printed = members[0].run(&[group, "token", &format!("--{}", cache_name(kind))]).expect(0).stdout;
        self.save(&format!("{}-token", cache_name(kind)), printed.split_whitespace().last().unwrap());
        let cache = self.new_cache(&members).started();
        let client = self.client(kind, &cache);
        let target = format!("/v2/{APP}/manifests/latest");
        until("the cache reaches no member", async || client.get(&target).send().await.status == 200).await;
        pull(&client, APP, "latest", &content.latest).await;
        until("the cache lacks the image", async || cache.stores(&content.latest)).await;
        for member in &members {
            content.check(&self.client(kind, member)).await;
            if kind == Kind::Swarm {
                member.remembers(members.len() - 1).await;
            }
        }
        self.take(cache_name(kind), cache);
        for (number, member) in (1..).zip(members) {
            self.take(&format!("{group}-{number}"), member);
        }
    }
}

/// Adds the files and folders below `folder`, but no socket.
fn append(archive: &mut tar::Builder<impl std::io::Write>, root: &Path, folder: &Path) {
    let mut paths = Vec::from_iter(std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
    paths.sort();
    for path in paths.iter().filter(|path| path.is_file() || path.is_dir()) {
        archive.append_path_with_name(path, path.strip_prefix(root).unwrap()).unwrap();
        if path.is_dir() {
            append(archive, root, path);
        }
    }
}

#[tokio::test]
#[ignore = "a step of a release: writes into the working tree"]
async fn the_fixture_of_this_release_is_written() {
    let version = run(&["--version"]).expect(0).stdout;
    let release = version.split_whitespace().nth(1).unwrap().to_owned();
    let fixture = Fixture { release, directory: tempfile::tempdir().unwrap() };
    fixture.write_node().await;
    fixture.write_group(Kind::Swarm).await;
    fixture.write_group(Kind::Cluster).await;

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{}.tar.zst", fixture.release));
    let mut encoder = zstd::Encoder::new(std::fs::File::create_new(path).unwrap(), 12).unwrap();
    encoder.window_log(WINDOW_LOG).unwrap();
    encoder.long_distance_matching(true).unwrap();
    let mut archive = tar::Builder::new(encoder);
    append(&mut archive, fixture.directory.path(), fixture.directory.path());
    archive.into_inner().unwrap().finish().unwrap();
}
