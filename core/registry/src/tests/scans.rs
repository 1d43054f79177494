//! The keys that seal results of scans.

use bytes::Bytes;
use dockless_contents::scans::SCAN_KEY_ROWS;
use dockless_contents::scans::record::{ScanState, replacement_key_row};
use dockless_meta::{AccountChange, Command};
use dockless_oci::media_type::OCI_MANIFEST;
use dockless_oci::{Descriptor, Digest};
use serde_json::json;

use super::fixture::{Machine, image, name};
use crate::Settings;
use crate::scan_writer::NewResult;

#[test]
fn results_that_were_sealed_before_a_replacement_of_the_keys_do_not_count() {
    let machine = Machine::memory(Settings::default());
    let manifest = image(&[b"layer"], json!({}));
    machine.push_blob("app", b"{}");
    machine.push_blob("app", b"layer");
    machine.put("app", "1", &manifest).unwrap();
    let registry = &machine.registry;
    let repository = name("app");
    let subject = Descriptor::new(OCI_MANIFEST, Digest::sha256(&manifest), manifest.len() as u64);
    let scan = || {
        let result = NewResult {
            outcome: ScanState::Passed,
            problem: None,
            output: Bytes::from_static(b"clean"),
            log: Bytes::new(),
            vulnerabilities: None,
        };
        machine
            .run(registry.scan_writer().store_scan(&repository, &subject, "packages", result, &[]))
            .unwrap();
    };
    let results = || registry.scans().image_scans(&repository, &subject.digest).unwrap().results.len();
    scan();
    assert_eq!(results(), 1);

    let (key, text) = replacement_key_row(&registry.local.runtime);
    assert!(key.starts_with(SCAN_KEY_ROWS), "the next replacement must find it");
    let changes = vec![AccountChange { key, before: None, after: Some(text) }];
    machine.run(registry.local.submit(Command::ChangeAccounts { changes })).unwrap().unwrap();
    assert_eq!(results(), 0);
    scan();
    assert_eq!(results(), 1);
}
