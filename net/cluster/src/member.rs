//! A running member of a cluster: starts its parts, and stops them.
//!
//! A member runs two raft groups: one for the ledger (the registry's metadata, kept in database tables), and one for
//! volumes.

use std::io;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use dockless_meta::{LedgerError, Replica};
use dockless_runtime::{Runtime, StateFile, shutdown};
use parking_lot::Mutex;

use crate::backlog::Backlog;
use crate::contact::Contact;
use crate::copies::{BlobCopies, Confirmations};
use crate::entry::Node;
use crate::expected_files::ExpectedFiles;
use crate::filling::Filling;
use crate::keyring::Keyring;
use crate::leader_reach::LeaderReach;
use crate::log::RaftLog;
use crate::machine::{Machine, Raft, Tickets};
use crate::membership::MemberChanges;
use crate::network::{LedgerSnapshots, Network};
use crate::peers::Peers;
use crate::profile::Profile;
use crate::protection::Protection;
use crate::raft_member::{Content, Proposals, RaftMember, Visible, config};
use crate::rollback::ElectionFloor;
use crate::roster::RosterFile;
use crate::server::Responder;
use crate::settings::Acknowledge;
use crate::survey::Survey;
use crate::volume_group::MemberVolumes;
use crate::volumes::VolumeRaft;

/// What a member is started with.
pub(crate) struct Parts {
    pub(crate) runtime: Runtime,
    pub(crate) id: u64,
    pub(crate) node: Node,
    pub(crate) peers: Arc<Peers>,
    pub(crate) replica: Arc<Replica>,
    /// The directory for the raft log, and for snapshots that are being sent or received.
    pub(crate) directory: PathBuf,
    pub(crate) content: Arc<OnceLock<Content>>,
    pub(crate) acknowledge: Acknowledge,
    pub(crate) profile: Profile,
    pub(crate) keyring: Arc<Keyring>,
    /// Addresses of members from the configuration.
    pub(crate) seeds: Vec<String>,
}

/// The components of a running member. Each uses only the components listed before it.
pub(crate) struct Member {
    core: Arc<RaftMember>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) volume_raft: Arc<VolumeRaft>,
    pub(crate) copies: Arc<BlobCopies>,
    pub(crate) protection: Arc<Protection>,
    pub(crate) changes: Arc<MemberChanges>,
    pub(crate) responder: Arc<Responder>,
}

impl Deref for Member {
    type Target = RaftMember;

    fn deref(&self) -> &RaftMember {
        &self.core
    }
}

impl Member {
    /// Starts raft, the other components and the background tasks.
    pub(crate) async fn start(parts: Parts) -> io::Result<Arc<Self>> {
        let Parts {
            runtime,
            id,
            node,
            peers,
            replica,
            directory,
            content,
            acknowledge,
            profile,
            keyring,
            seeds,
        } = parts;
        let roster = RosterFile::open(&runtime, &directory).await?;
        let election_floor = Arc::new(ElectionFloor::unknown());

        // Open the log. It also has records of this node's unused blob files; restore them, because the tables may have
        // lost them in a crash.
        let log_runtime = runtime.clone();
        let tables = replica.clone();
        let log_directory = directory.join("log");
        let open = move || {
            let checkpoint_tables = tables.clone();
            let checkpoint = move || checkpoint_tables.checkpoint().map_err(io::Error::other);
            let mut files = ExpectedFiles::default();
            let log =
                RaftLog::open(&log_runtime, &log_directory, &mut |record| files.replay(record), checkpoint);
            if let Err(error) = files.restore(&tables) {
                tracing::warn!(%error, "the list of this node's files is incomplete");
            }
            log
        };
        let log = runtime.blocking("raft-open", open).await.map_err(io::Error::other)?;
        let log = log.map_err(io::Error::other)?;

        // Start the raft.
        let tickets = Arc::new(Tickets::default());
        let snapshots = directory.join("snapshots");
        let machine = Machine::new(runtime.clone(), replica.clone(), snapshots.clone(), tickets.clone())?;
        let term = machine.term();
        let log_hold = machine.log_hold.clone();
        let network = Network {
            runtime: runtime.clone(),
            peers: peers.clone(),
            election_floor: election_floor.clone(),
            ledger: Some(LedgerSnapshots {
                replica: replica.clone(),
                outgoing: directory.join("outgoing"),
                log_hold: log_hold.clone(),
            }),
        };
        let config = config().map_err(io::Error::other)?;
        let raft = Raft::new(id, config, network, log.clone(), machine).await.map_err(io::Error::other)?;
        let (stop, stopping) = shutdown();
        // Wait for the raft's metrics, which show the members only after a moment.
        if replica.progress().map_err(io::Error::other)?.is_some() {
            let wait = raft.wait(None);
            wait.metrics(|metrics| metrics.last_applied.is_some(), "start")
                .await
                .map_err(io::Error::other)?;
        }

        // Build the components.
        let member = Arc::new(RaftMember {
            contact: Contact::default(),
            leader_reach: LeaderReach::default(),
            is_duplicate: AtomicBool::new(false),
            changing_members: tokio::sync::Mutex::default(),
            backlog: Backlog::default(),
            filling: Filling::default(),
            visible: Visible::default(),
            volumes: MemberVolumes::new(directory.join(crate::volume_group::DIRECTORY)),
            proposals: Proposals::default(),
            runtime,
            id,
            node,
            peers,
            raft,
            log,
            log_hold,
            replica,
            tickets,
            term,
            content,
            profile: Mutex::new(Arc::new(profile)),
            keyring,
            roster,
            election_floor,
            stop,
            stopping,
        });
        // A member that has never had the cluster's state is new, and must first copy all content.
        if !member.is_admitted() {
            member.roster.update(|roster| roster.is_filling = true);
        }
        let survey = Arc::new(Survey {
            member: member.clone(),
            seeds: Mutex::new(seeds),
            failed_surveys: Mutex::default(),
            is_outdated: AtomicBool::new(false),
        });
        let volume_raft = VolumeRaft::new(member.clone());
        let copies = Arc::new(BlobCopies {
            member: member.clone(),
            volume_raft: volume_raft.clone(),
            slow_check: tokio::sync::Mutex::default(),
            check_cursor: StateFile::text(directory.join("check-cursor"), 1024).public(),
            confirmations: Confirmations::default(),
            acknowledge,
        });
        let protection = Arc::new(Protection { member: member.clone() });
        let changes = Arc::new(MemberChanges {
            member: member.clone(),
            survey: survey.clone(),
            volume_raft: volume_raft.clone(),
            copies: copies.clone(),
        });
        let responder = Arc::new(Responder {
            member: member.clone(),
            survey: survey.clone(),
            copies: copies.clone(),
            protection: protection.clone(),
            changes: changes.clone(),
            installing: tokio::sync::Mutex::default(),
            snapshots,
        });

        // Start the background tasks.
        let runtime = &member.runtime;
        runtime.spawn("cluster majority", member.clone().watch_majority());
        runtime.spawn("cluster survey", survey.clone().keep_surveying());
        runtime.spawn("cluster visibility", member.clone().watch_visible());
        runtime.spawn("cluster tables", member.clone().keep_tables());
        runtime.spawn("cluster disk", crate::step_down::step_down_when_stuck(volume_raft.clone()));
        runtime.spawn("cluster timers", crate::raft_ticks::pause_ticks_while_disk_hangs(volume_raft.clone()));
        let member =
            Arc::new(Self { core: member, survey, volume_raft, copies, protection, changes, responder });
        member.runtime.spawn("cluster copies", crate::copies::run(member.copies.clone()));
        Ok(member)
    }

    /// Hands the leadership over to another member, and stops raft. Afterwards, all applied changes are durable.
    pub(crate) async fn stop(&self) -> Result<(), LedgerError> {
        if self.stopping.is_requested() {
            return Ok(());
        }
        if self.leads() {
            self.hand_over().await;
        }
        self.volume_raft.hand_volumes_over().await;
        self.stop.trigger();
        self.volume_raft.stop_volumes().await;
        if let Err(error) = self.roster.save().await {
            tracing::warn!(%error, "cannot store the list of members");
        }
        let ended = self.raft.shutdown().await;
        let replica = self.replica.clone();
        let closed = self.runtime.blocking("raft-close", move || replica.close()).await;
        ended.map_err(|error| LedgerError::Failed(error.to_string()))?;
        closed.map_err(|error| LedgerError::Failed(error.to_string()))?
    }
}
