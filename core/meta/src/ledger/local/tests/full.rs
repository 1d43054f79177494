//! The effects of a temporarily full disk on the tables.

use super::*;

/// A ledger without reserved space, so that only the disk can reject a write.
fn without_reserve(simulation: &Simulation) -> Arc<LocalLedger> {
    simulation
        .block_on(LocalLedger::open(simulation.runtime(), PathBuf::from(DIRECTORY), settings()))
        .unwrap()
}

/// Leaves this many free bytes on the disk.
fn leave(disk: &SimDisk, free: u64) {
    disk.set_capacity(1 << 40);
    let used = (1 << 40) - disk.free_bytes(Path::new(DIRECTORY)).unwrap();
    disk.set_capacity(used + free);
}

#[test]
fn a_ledger_accepts_writes_again_after_the_disk_was_full() {
    let simulation = Simulation::new(9);
    let disk = simulation.disk();
    let ledger = without_reserve(&simulation);
    let text = |number: usize| format!("{number} {}", "x".repeat(1 << 20));
    let points_to = |ledger: &dyn Ledger, number: usize| {
        let view = ledger.view().unwrap();
        let found = view.tag(&sample::repository("r"), &sample::tag(&format!("t{number}"))).unwrap();
        found == Some(sample::digest(&text(number)))
    };
    // There is always enough space for the journal, but at some point not for the tables.
    let mut number = 0;
    loop {
        leave(&disk, 2 << 20);
        match simulation.block_on(ledger.submit(sample::put("r", &text(number), &[&format!("t{number}")]))) {
            Ok(_) => number += 1,
            Err(LedgerError::Delayed) => break,
            other => panic!("{other:?} after {number}"),
        }
    }
    simulation.run_for(Duration::from_secs(60));
    assert_eq!(ledger.check(), Err(LedgerError::Full));
    assert_eq!(simulation.block_on(ledger.submit(numbered(0))), Err(LedgerError::Full));
    assert!((0..number).all(|earlier| points_to(&*ledger, earlier)), "reads still work");
    disk.set_capacity(u64::MAX);
    simulation.run_for(Duration::from_secs(2));
    assert_eq!(ledger.check(), Ok(()));
    assert!(points_to(&*ledger, number), "commands in the journal take effect");
    simulation.block_on(ledger.submit(numbered(1000))).unwrap();
    simulation.power_cycle(0);
    drop(ledger);
    let ledger = try_open(&simulation).unwrap();
    assert!((0..=number).all(|earlier| points_to(&*ledger, earlier)) && has(&*ledger, 1000));
}

#[test]
fn a_full_disk_at_any_operation_loses_nothing() {
    for operation in 0..40 {
        let simulation = Simulation::new(9);
        let disk = simulation.disk();
        let ledger = without_reserve(&simulation);
        simulation.block_on(ledger.submit(numbered(0))).unwrap();
        disk.fail_with(disk.operations() + operation, Fault::Enospc);
        let mut refused = Vec::new();
        for number in 1..5 {
            match simulation.block_on(ledger.submit(numbered(number))) {
                Ok(_) | Err(LedgerError::Delayed) => {}
                Err(LedgerError::Full) => refused.push(number),
                other => panic!("{other:?} at operation {operation}"),
            }
            simulation.run_for(Duration::from_secs(3));
        }
        assert_eq!(ledger.check(), Ok(()), "at operation {operation}");
        assert!((0..5).all(|number| has(&*ledger, number) != refused.contains(&number)));
        simulation.power_cycle(0);
        drop(ledger);
        let ledger = try_open(&simulation).unwrap();
        assert!((0..5).all(|number| has(&*ledger, number) != refused.contains(&number)));
    }
}

#[test]
fn a_disk_that_others_have_filled_still_records_deletions() {
    let simulation = Simulation::new(9);
    let runtime = simulation.runtime().with_budget("/", 16 << 20);
    runtime.spawn("watch", runtime.budget.clone().watch());
    let ledger =
        simulation.block_on(LocalLedger::open(runtime, PathBuf::from(DIRECTORY), settings())).unwrap();
    for number in 0..100 {
        simulation.block_on(ledger.submit(numbered(number))).unwrap();
    }
    simulation.run_for(Duration::from_secs(5));
    leave(&simulation.disk(), 0);
    assert_eq!(simulation.block_on(ledger.submit(numbered(100))), Err(LedgerError::Full));
    for number in 0..100 {
        let delete = sample::delete("r", &format!("manifest {number}"));
        simulation.block_on(ledger.submit(delete)).unwrap().outcome.unwrap();
    }
}
