//! Counts the states that few seeds reach.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// A state that a plan may draw and still miss, because a step is left out when it is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rare {
    Cluster,
    FiveVoters,
    Agent,
    Guest,
    Mirror,
    Rule,
    TagPushedOnBothSides,
    ImmutableTagWithoutMajority,
    RetentionWithFaults,
    LaterJoin,
    JoinWithImages,
    Restore,
    Exclusion,
    CollectionWhileAwayForWeeks,
    ConcurrentChanges,
    CollectionDuringPush,
    AwayForMinutes,
    AwayForAnHour,
    AwayForADay,
    DiskLostAfterPush,
    DisksReplacedInTurn,
    SilentDeath,
    HungDisk,
    DiskError,
    DamagedFile,
    AnswersBesideFaults,
    TooFewReplicasReported,
    TwoMembers,
    QueuedLine,
    LineJustBack,
    HinderedNewMember,
    UndoneDeletion,
    ShortNameWithoutUpstream,
    PrivateImageBesideOpenMember,
    OldTagMarked,
    ObjectBesideFault,
    ObjectRefused,
    RenameBesideFault,
    PurgeBesideFault,
    BackupBesideOperation,
}

impl Rare {
    pub(crate) const ALL: [Self; 40] = [
        Self::Cluster,
        Self::FiveVoters,
        Self::Agent,
        Self::Guest,
        Self::Mirror,
        Self::Rule,
        Self::TagPushedOnBothSides,
        Self::ImmutableTagWithoutMajority,
        Self::RetentionWithFaults,
        Self::LaterJoin,
        Self::JoinWithImages,
        Self::Restore,
        Self::Exclusion,
        Self::CollectionWhileAwayForWeeks,
        Self::ConcurrentChanges,
        Self::CollectionDuringPush,
        Self::AwayForMinutes,
        Self::AwayForAnHour,
        Self::AwayForADay,
        Self::DiskLostAfterPush,
        Self::DisksReplacedInTurn,
        Self::SilentDeath,
        Self::HungDisk,
        Self::DiskError,
        Self::DamagedFile,
        Self::AnswersBesideFaults,
        Self::TooFewReplicasReported,
        Self::TwoMembers,
        Self::QueuedLine,
        Self::LineJustBack,
        Self::HinderedNewMember,
        Self::UndoneDeletion,
        Self::ShortNameWithoutUpstream,
        Self::PrivateImageBesideOpenMember,
        Self::OldTagMarked,
        Self::ObjectBesideFault,
        Self::ObjectRefused,
        Self::RenameBesideFault,
        Self::PurgeBesideFault,
        Self::BackupBesideOperation,
    ];

    pub(crate) fn note_if(self, is_reached: bool) {
        REACHED.with_borrow_mut(|reached| reached.extend(is_reached.then(|| format!("{self:?}"))));
    }

    pub(crate) fn note(self) {
        self.note_if(true);
    }
}

thread_local! {
    static REACHED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// The names of what this thread's run has reached.
pub(crate) fn names() -> Vec<String> {
    Vec::from_iter(REACHED.take())
}
