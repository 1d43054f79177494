//! Failing devices and full disks: requests fail without partial effects, and later requests succeed.

use std::path::Path;
use std::sync::Arc;

use dockless_oci::Reference;
use dockless_registry::{Error, InternalRegistry};
use dockless_runtime::simulation::{Fault, Operation, OperationKind, SimDisk};
use dockless_runtime::{Disk as _, OpenMode};

use super::check::{promises_while_running, reopen, reopen_and_go_on};
use super::cuts::{self, Scenario, operations, prepare};
use super::knowledge::ClientKnowledge;
use super::machine::Machine;
use super::scenario::{Clients, Doubt, Image, Step, blob, context, image, more_work};

/// Lets the operations for which `picked` is true fail in turn, including those of the start.
#[track_caller]
fn survives(scenario: &Scenario, fault: Fault, picked: impl Fn(&Operation) -> bool) {
    let (prepared, knowledge) = prepare(scenario);
    let (begin, log) = operations(scenario);
    let numbers = (begin..log.len() as u64).filter(|number| picked(&log[usize::try_from(*number).unwrap()]));
    for number in numbers.step_by(cuts::stride()) {
        let disk = prepared.fork();
        disk.fail_with(number, fault);
        let checked = check_fault(&disk, scenario, &knowledge, number, fault);
        if let Err(error) = checked {
            let failed = &log[usize::try_from(number).unwrap()];
            panic!("{fault:?} at operation {number}, {:?} {}: {error}", failed.kind, failed.path.display());
        }
    }
}

fn check_fault(
    disk: &Arc<SimDisk>,
    scenario: &Scenario,
    knowledge: &ClientKnowledge,
    number: u64,
    fault: Fault,
) -> Result<(), String> {
    let Ok(machine) = Machine::start(disk, 2) else {
        // The machine reported the error and did not start. The next start finds everything.
        return reopen_and_go_on(&disk.fork(), 2, knowledge);
    };
    let (knowledge, _) =
        Clients::new(&machine, knowledge.clone(), Doubt::WhenUnavailable).run(&scenario.steps);
    let stopped = matches!(scenario.steps.last(), Some(Step::Stop));
    let knowledge = if stopped { knowledge } else { work_on(&machine, knowledge, number, fault)? };
    for seed in [0, 1, 2] {
        reopen(&machine.crashed(seed), seed, &knowledge)
            .map_err(|error| format!("after crash {seed}: {error}"))?;
    }
    // The page cache still contains data of the failed sync. The next start must not treat it as durable.
    let (restarted, knowledge) = reopen(&machine.killed(), 3, &knowledge)?;
    let mut steps = more_work("after/kill").to_vec();
    steps.push(Step::Wait(2));
    let (knowledge, done) = Clients::new(&restarted, knowledge, Doubt::Always).run(&steps);
    done.map_err(|error| format!("after a kill: {error}"))?;
    for seed in [0, 2] {
        let left = restarted.crashed(seed);
        reopen(&left, seed, &knowledge).map_err(|error| format!("after a kill and crash {seed}: {error}"))?;
    }
    reopen_and_go_on(&restarted.killed(), 4, &knowledge).map_err(|error| format!("after two kills: {error}"))
}

/// The same machine does more work, unless the ledger has stopped because it may have lost something.
fn work_on(
    machine: &Machine,
    knowledge: ClientKnowledge,
    number: u64,
    fault: Fault,
) -> Result<ClientKnowledge, String> {
    promises_while_running(machine, &knowledge).map_err(|error| format!("at once: {error}"))?;
    let clients = Clients::new(machine, knowledge, Doubt::WhenUnavailable);
    // After a full disk, the ledger retries every second.
    let mut steps = vec![Step::Wait(3)];
    steps.extend(more_work("more/work"));
    let (knowledge, done) = clients.run(&steps);
    let log = machine.disk.operation_log();
    let failed = usize::try_from(number).ok().and_then(|number| log.get(number));
    let in_ledger =
        failed.is_some_and(|operation| fault == Fault::Eio && operation.path.starts_with("/data/ledger"));
    match done {
        Ok(()) => {}
        // The ledger may stop only if it does not know the state of its disk.
        Err(Error::Unavailable(_)) if in_ledger => {}
        Err(error) => return Err(format!("later work fails: {error}")),
    }
    promises_while_running(machine, &knowledge).map_err(|error| format!("after later work: {error}"))?;
    Ok(knowledge)
}

/// Pushes, an image, deletions and checkpoints, which cause all kinds of disk operations.
fn everything() -> Scenario {
    let first = image("one", &[blob(1), blob(2)], &["latest"]);
    // This command occupies pages of the journal that no later command changes.
    let long = Image { padding: 10_000, ..image("long", &[blob(1)], &["long"]) };
    Scenario {
        before: vec![Step::Push { to: "a/b", blob: blob(1), requests: 1 }],
        steps: vec![
            Step::Push { to: "a/b", blob: blob(2), requests: 2 },
            Step::Put { to: "a/b", image: first.clone() },
            Step::Put { to: "a/b", image: long },
            Step::Mount { from: Some("a/b"), to: "c", blob: blob(1) },
            Step::Wait(2),
            Step::DeleteManifest { of: "a/b", image: first },
            Step::DeleteBlob { of: "a/b", blob: blob(2) },
            Step::Collect,
        ],
        ..Scenario::default()
    }
}

#[test]
fn a_device_fails_once() {
    survives(&everything(), Fault::Eio, |_| true);
}

#[test]
fn a_disk_is_full_once() {
    survives(&everything(), Fault::Enospc, |_| true);
}

#[test]
fn a_write_is_short_once() {
    survives(&everything(), Fault::ShortWrite, |operation| operation.kind == OperationKind::Write);
}

#[test]
fn a_device_fails_during_a_snapshot() {
    let rare = |operation: &Operation| {
        let path = operation.path.to_string_lossy();
        path.contains("snapshots") || path.contains("journal") && operation.kind != OperationKind::Write
    };
    for fault in [Fault::Eio, Fault::Enospc, Fault::ShortWrite] {
        survives(&cuts::snapshots(), fault, rare);
    }
}

#[test]
fn a_device_fails_while_the_tables_are_written() {
    let tables = |operation: &Operation| {
        operation.path.ends_with("tables.redb") && operation.kind != OperationKind::Write
    };
    survives(&cuts::checkpoint(), Fault::Eio, tables);
    survives(&cuts::snapshots(), Fault::Eio, tables);
}

/// The number of the first operation of the steps for which `picked` is true.
fn find_operation(scenario: &Scenario, picked: impl Fn(&Operation) -> bool) -> u64 {
    let (disk, knowledge) = prepare(scenario);
    let machine = Machine::start(&disk, 2).unwrap();
    let begin = usize::try_from(disk.operations()).unwrap();
    let (_, done) = Clients::new(&machine, knowledge, Doubt::Always).run(&scenario.steps);
    done.unwrap();
    let found = disk.operation_log().iter().skip(begin).position(picked).unwrap();
    (begin + found) as u64
}

#[test]
fn a_failed_journal_sync_stops_writes_until_the_next_start() {
    let scenario = cuts::put();
    let sync = find_operation(&scenario, |operation| {
        operation.kind == OperationKind::SyncData && operation.path.to_string_lossy().contains("journal")
    });
    let (disk, knowledge) = prepare(&scenario);
    disk.fail_with(sync, Fault::Eio);
    let machine = Machine::start(&disk, 2).unwrap();
    let (mut knowledge, done) =
        Clients::new(&machine, knowledge, Doubt::WhenUnavailable).run(&scenario.steps);
    assert!(matches!(done, Err(Error::Unavailable(_))), "the put is in doubt: {done:?}");
    for step in [
        Step::Push { to: "a/b", blob: blob(9), requests: 1 },
        Step::Put { to: "a/b", image: image("other", &[blob(1)], &["other"]) },
        Step::DeleteTag { of: "a/b", tag: "latest" },
    ] {
        let syncs = disk.sync_count();
        let (known, done) = Clients::new(&machine, knowledge, Doubt::WhenUnavailable).run(&[step]);
        knowledge = known;
        assert!(matches!(done, Err(Error::Unavailable(_))), "writes have stopped: {done:?}");
        let journal = |operation: &Operation| operation.path.to_string_lossy().contains("journal");
        let log = disk.operation_log();
        let last = log.iter().rposition(journal).unwrap() as u64;
        assert_eq!(last, sync, "the journal was changed again, {} syncs later", disk.sync_count() - syncs);
    }
    promises_while_running(&machine, &knowledge).unwrap();
    assert!(machine.block_on(can_pull(&machine.registry)), "reads still work");
    reopen_and_go_on(&machine.killed(), 1, &knowledge).unwrap();
    for seed in 0..6 {
        reopen(&machine.crashed(seed), seed, &knowledge).unwrap();
    }
}

async fn can_pull(registry: &InternalRegistry) -> bool {
    registry.manifest(&context("a/b"), &Reference::Tag("latest".parse().unwrap())).await.is_ok()
}

#[test]
fn a_full_disk_rejects_pushes_before_deletions() {
    let scenario = cuts::put();
    let (disk, knowledge) = prepare(&scenario);
    let machine = Machine::start(&disk, 2).unwrap();
    let used = (1 << 50) - disk.free_bytes(Path::new("/")).unwrap();
    assert_eq!(used, 0, "a disk without limits has no used space");
    let run = |free: u64, step: Step| {
        // Limits the capacity, so that only the given space remains.
        disk.set_capacity(1 << 40);
        let used = (1 << 40) - disk.free_bytes(Path::new("/")).unwrap();
        disk.set_capacity(used + free);
        Clients::new(&machine, knowledge.clone(), Doubt::WhenUnavailable).run(&[step]).1
    };
    let push = || Step::Push { to: "a/b", blob: blob(9), requests: 1 };
    let put = || Step::Put { to: "a/b", image: image("other", &[blob(1)], &["other"]) };
    assert_eq!(run(100 << 20, push()), Err(Error::DiskFull));
    assert_eq!(run(100 << 20, put()), Ok(()));
    assert_eq!(run(10 << 20, put()), Err(Error::DiskFull));
    assert_eq!(run(10 << 20, Step::DeleteTag { of: "a/b", tag: "other" }), Ok(()));
    assert_eq!(run(1 << 30, push()), Ok(()));
    assert_eq!(run(1 << 30, put()), Ok(()));
}

#[test]
fn a_damaged_blob_is_not_served_and_a_push_replaces_it() {
    let scenario = cuts::put();
    let (disk, knowledge) = prepare(&scenario);
    let digest = blob(2).digest();
    let path = Path::new("/data/store/blobs/sha256").join(&digest.hex()[..2]).join(digest.hex());
    disk.damage(&path, 4_567).unwrap();
    // The damage does not change the metadata of the file, but this does. The blob is then verified again.
    disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(9_000).unwrap();
    let machine = Machine::start(&disk, 2).unwrap();
    let served = machine.block_on(machine.registry.blob(&context("a/b"), &digest));
    assert_eq!(served.map(|content| content.size), Err(Error::BlobUnknown));
    let heal = [Step::Push { to: "a/b", blob: blob(2), requests: 1 }];
    let (knowledge, done) = Clients::new(&machine, knowledge, Doubt::Always).run(&heal);
    done.unwrap();
    promises_while_running(&machine, &knowledge).unwrap();
    reopen_and_go_on(&machine.crashed(0), 1, &knowledge).unwrap();
}
