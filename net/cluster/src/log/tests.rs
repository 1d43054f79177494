//! The log and the state machine pass the suite of the raft library, and the log survives crashes and cuts.

use std::path::PathBuf;

use dockless_meta::{Command, Replica, record};
use dockless_runtime::simulation::Simulation;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::*;
use crate::entry::Proposal;
use crate::machine::Machine;

const DIRECTORY: &str = "/data/raft/log";

/// Makes an empty log and state machine for each test of the suite.
struct Fresh;

impl StoreBuilder<Types, RaftLog, Machine, tempfile::TempDir> for Fresh {
    async fn build(&self) -> Result<(tempfile::TempDir, RaftLog, Machine), StorageError<Types>> {
        let runtime = Runtime::real();
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let settings = dockless_meta::Settings { cache_bytes: 4 << 20, ..dockless_meta::Settings::default() };
        let replica = Replica::open(runtime.clone(), directory.path().to_owned(), settings).unwrap();
        let log = RaftLog::open(&runtime, &path("log"), &mut |_| {}, || Ok(())).unwrap();
        let machine = Machine::new(runtime, Arc::new(replica), path("snapshots"), Arc::default()).unwrap();
        Ok((directory, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_and_state_machine_pass_the_suite_of_the_raft_library() {
    Suite::test_all(Fresh).await.unwrap();
}

fn open(simulation: &Simulation, local: &mut Vec<Vec<u8>>) -> RaftLog {
    let runtime = simulation.runtime();
    let mut visit = |record: &[u8]| local.push(record.to_vec());
    simulation
        .block_on(async { RaftLog::open(&runtime, &PathBuf::from(DIRECTORY), &mut visit, || Ok(())) })
        .unwrap()
}

fn entry(term: u64, index: u64, bytes: usize) -> RaftEntry {
    let proposal = Proposal { ticket: index, record: vec![7; bytes].into() };
    RaftEntry { log_id: id(term, index), payload: EntryPayload::Normal(proposal) }
}

fn id(term: u64, index: u64) -> LogId {
    Position { term, leader: 1, index }.into()
}

async fn append(log: &mut RaftLog, entries: Vec<RaftEntry>) {
    let (told, done) = oneshot::channel();
    let mut records: Vec<_> =
        log.state.lock().committed.map(|id| mark_record(&Mark::Committed(id.into()))).into_iter().collect();
    records.extend(entries.iter().map(entry_record));
    entries.into_iter().for_each(|entry| log.state.lock().insert(entry));
    log.write(Write { records, extent: Extent::Changes, done: Done::Caller(told) }).await.unwrap();
    done.await.unwrap().unwrap();
}

/// Everything that the log knows.
async fn all(log: &mut RaftLog) -> (Vec<RaftEntry>, Option<Vote>, LogState<Types>, Option<LogId>) {
    let entries = log.try_get_log_entries(0..).await.unwrap();
    let vote = log.read_vote().await.unwrap();
    let committed = log.read_committed().await.unwrap();
    (entries, vote, log.get_log_state().await.unwrap(), committed)
}

#[test]
fn a_log_has_after_a_power_cut_what_it_made_durable() {
    let simulation = Simulation::new(1);
    let mut local = Vec::new();
    let forget = record::encode(5, &Command::ForgetDeletions { before_ms: 1 });
    let mut log = open(&simulation, &mut local);
    let before = simulation.block_on(async {
        log.save_vote(&Vote { leader_id: id(3, 0).leader_id, committed: true }).await.unwrap();
        append(&mut log, vec![entry(3, 0, 10), entry(3, 1, 10), entry(3, 2, 10)]).await;
        log.truncate_after(Some(id(3, 1))).await.unwrap();
        log.save_committed(Some(id(3, 1))).await.unwrap();
        append(&mut log, vec![entry(4, 2, 20)]).await;
        log.append_local(&forget).await.unwrap();
        log.purge(id(3, 0)).await.unwrap();
        all(&mut log).await
    });
    assert_eq!(before.0, [entry(3, 1, 10), entry(4, 2, 20)]);
    assert_eq!(log.bytes(), 30);
    simulation.power_cycle(2);
    let mut log = open(&simulation, &mut local);
    assert_eq!(simulation.block_on(all(&mut log)), before);
    assert_eq!((log.bytes(), local), (30, vec![forget]));
}

#[test]
fn old_segments_go_and_what_is_left_of_the_log_stays() {
    let simulation = Simulation::new(1);
    let mut log = open(&simulation, &mut Vec::new());
    // Eight entries fill a segment.
    let bytes = usize::try_from(SEGMENT_BYTES).unwrap() / 8;
    let before = simulation.block_on(async {
        log.save_vote(&Vote { leader_id: id(1, 0).leader_id, committed: false }).await.unwrap();
        for index in 0..20_u64 {
            log.save_committed(index.checked_sub(1).map(|last| id(1, last))).await.unwrap();
            append(&mut log, vec![entry(1, index, bytes)]).await;
            if index % 10 == 9 {
                log.purge(id(1, index - 2)).await.unwrap();
            }
        }
        all(&mut log).await
    });
    assert_eq!(before.0.len(), 2);
    let kept = simulation.runtime().disk.list(&PathBuf::from(DIRECTORY)).unwrap().len();
    assert!(kept <= 2, "{kept} segments are left");
    simulation.power_cycle(2);
    let mut log = open(&simulation, &mut Vec::new());
    assert_eq!(simulation.block_on(all(&mut log)), before);
}
