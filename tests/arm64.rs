//! The arm64 binary under qemu, alone and beside the binary of this machine.

#![expect(clippy::disallowed_methods, reason = "real processes, whose binary the test runner names")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Buf as _;
use dockless_oci::Algorithm;
use dockless_testkit::command::on;
use dockless_testkit::layer::{Packing, file, image_of};
use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::swarm::{member, token};
use dockless_testkit::machine::{Kind, form};
use dockless_testkit::process::Options;
use dockless_testkit::push::with_parameter;
use dockless_testkit::{Content, ImageBuilder, Machine, Process, pull};
use tempfile::TempDir;

/// The largest page of arm64.
const PAGE_BYTES: u64 = 64 << 10;

/// Makes aws-lc hash as on a Raspberry Pi 4, which has NEON and no instructions for SHA-256.
const WITHOUT_SHA: (&str, &str) = ("OPENSSL_armcap", "0x1");

fn arm64_binary() -> String {
    std::env::var("DOCKLESS_ARM64_BIN")
        .expect("DOCKLESS_ARM64_BIN is not set: run `cargo xtask test --long platforms`")
}

fn emulator() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/arm64.sh")
}

/// The options of [`emulator`], with more variables.
fn options(more: &[(&str, &str)]) -> Options {
    let (binary, page) = (arm64_binary(), PAGE_BYTES.to_string());
    let variables = [&[("ARM64_BIN", binary.as_str()), ("QEMU_PAGESIZE", page.as_str())], more].concat();
    let environment = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Options { environment: environment.collect(), ..Options::default() }
}

fn empty() -> Arc<TempDir> {
    Arc::new(tempfile::tempdir().unwrap())
}

/// The output of an arm64 command that must succeed.
fn run(data: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(emulator());
    command.env_clear().env("PATH", "/usr/bin:/bin").envs(options(&[]).environment);
    let output = command.args(arguments).arg("--data").arg(data).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "long: needs the arm64 binary"]
fn the_binary_can_be_loaded_with_the_largest_pages() {
    let elf = std::fs::read(arm64_binary()).unwrap();
    assert_eq!((&elf[18..]).get_u16_le(), 183, "the machine of the file is not arm64");
    let (start, count) = ((&elf[32..]).get_u64_le() as usize, (&elf[56..]).get_u16_le());
    let loaded = elf[start..].chunks(56).take(count.into()).filter(|segment| segment[..4] == [1, 0, 0, 0]);
    let alignment = loaded.map(|segment| (&segment[48..]).get_u64_le()).min();
    assert!(alignment >= Some(PAGE_BYTES), "{alignment:?}");
}

#[tokio::test]
#[ignore = "long: needs the arm64 binary"]
async fn push_and_pull_work_with_and_without_sha_instructions() {
    for processor in [&[][..], &[WITHOUT_SHA]] {
        let node = Process::start_binary(&emulator(), empty(), &options(processor));
        let client = node.client();
        for algorithm in Algorithm::ALL {
            let image = ImageBuilder::new(1).algorithm(algorithm).layers(2, 1_300_001).build();
            // A manifest that is pushed with a tag is stored under its SHA-256.
            client.push_image("you/app", None, &image).await;
            client.push_manifest("you/app", "1", &image.manifest).await;
            pull(&client, "you/app", "1", &image).await;
        }
        // Around the ends of the blocks and of the padding of SHA-256.
        for length in [0, 1, 55, 56, 63, 64, 65, 127, 128, 129] {
            client.push_blob("you/app", &Content::random(2, length)).await;
        }
        let image = image_of(&[(Packing::Gzip, &[file("a", "gzip")]), (Packing::Zstd, &[file("b", "zstd")])]);
        client.push_image("you/files", Some("1"), &image).await;
        let digest = &image.manifest.digest;
        let read = |path| run(&node.data(), &["cat", &format!("you/files@{digest}"), path]);
        assert_eq!([read("a"), read("b")], ["gzip", "zstd"]);
    }
}

#[tokio::test]
#[ignore = "long: needs the arm64 binary"]
async fn a_data_directory_moves_to_arm64_and_back() {
    let [before, after] = [1, 2].map(|seed| ImageBuilder::new(seed).layers(2, 1_300_001).build());
    let (node, blob) = (Process::start(&Options::default()), Content::random(3, 300_000));
    let client = node.client();
    client.push_image("you/app", Some("before"), &before).await;
    // An open upload has the state of its hash on disk.
    let upload = client.post("/v2/you/app/blobs/uploads/").send().await.expect(202).location();
    let upload = client.patch(&upload).body(blob.bytes.slice(..200_001)).send().await.expect(202).location();
    on(&node.data(), &["volume", "create", "data"]).expect(0);

    let node = Process::start_binary(&emulator(), node.kill(), &options(&[]));
    let (client, data) = (node.client(), node.data());
    pull(&client, "you/app", "before", &before).await;
    let finish = client.put(&with_parameter(&upload, &format!("digest={}", blob.digest)));
    let _ = finish.body(blob.bytes.slice(200_001..)).send().await.expect(201);
    client.push_image("you/app", Some("after"), &after).await;
    assert!(run(&data, &["volume", "ls"]).contains("data"));
    let (status, directory) = node.stop();
    assert!(status.success());
    run(&data, &["fsck"]);

    on(&data, &["fsck"]).expect(0);
    let node = Process::start_in(directory, &Options::default());
    pull(&node.client(), "you/app", "before", &before).await;
    pull(&node.client(), "you/app", "after", &after).await;
    let stored = node.client().get(&format!("/v2/you/app/blobs/{}", blob.digest)).send().await.expect(200);
    assert!(stored.body == blob.bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the arm64 binary"]
async fn a_mixed_swarm_serves_the_images_of_both_architectures() {
    let native = member(1, None, &[], &[]);
    let emulated =
        Machine { binary: emulator(), options: options(&[WITHOUT_SHA]), ..Machine::new(Kind::Swarm) };
    let emulated = emulated.with(&[("DOCKLESS_SWARM_TOKEN", &token(1, Some(native.port())))]).started();
    native.knows(1).await;
    emulated.knows(1).await;
    // Layers of this size are exchanged in pieces.
    for (seed, from, to) in [(1, &native, &emulated), (2, &emulated, &native)] {
        let (image, tag) = (ImageBuilder::new(seed).layers(2, 3_000_001).build(), seed.to_string());
        from.client().push_image("you/app", Some(&tag), &image).await;
        pull(&to.client(), "you/app", &tag, &image).await;
    }
}

#[tokio::test]
#[ignore = "long: needs the arm64 binary"]
async fn a_mixed_cluster_takes_pushes_at_each_member() {
    let emulated = Machine { binary: emulator(), options: options(&[]), ..Machine::new(Kind::Cluster) };
    let mut machines = [Machine::new(Kind::Cluster), Machine::new(Kind::Cluster), emulated];
    form(&mut machines).await;
    for (seed, from, to) in [(1, 0, 2), (2, 2, 1)] {
        let image = ImageBuilder::new(seed).layers(2, 300_000).build();
        machines[from].push(&seed.to_string(), &image).await;
        settle(&machines).await;
        machines[to].pull(&seed.to_string(), &image).await;
    }
}
