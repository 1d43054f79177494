//! What a seed means: the settings of a registry, and a list of steps. It never depends on responses, so any part of the
//! list can be run alone.

mod additions;

use dockless_runtime::simulation::Random;

use crate::change::{Change, IMAGES, PLAIN_IMAGES, Right, Upload};
use crate::objects::ObjectRequest;

pub(crate) const APP: &str = "team/app";
pub(crate) const IMMUTABLE: &str = "team/release";
pub(crate) const EXPIRING: &str = "team/builds";

/// Of a machine before it joins.
pub(crate) const HOME: &str = "home/lab";

/// Gets indexes and referrers during faults. Nothing is deleted there.
pub(crate) const ARTIFACTS: &str = "team/artifacts";

/// Those of the last two refuse pushes or pulls, if their settings are drawn.
const REPOSITORIES: [&str; 6] = [APP, "other/db", IMMUTABLE, EXPIRING, "team/small", "team/signed"];
pub(crate) const TAGS: [&str; 3] = ["v1", "v2", "latest"];

const STEPS: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Swarm,
    Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Logins {
    Never,
    Always,
    /// From [`Action::RequireLogins`] on.
    Later,
}

/// A further node, which is no member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrontKind {
    Agent,
    Guest,
    Mirror,
    /// Of a replication rule.
    Target,
}

/// What is the same during a run.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct Setup {
    pub(crate) kind: Kind,
    /// Without faults, the group is compared with a single node.
    pub(crate) has_faults: bool,
    /// The members at the start. One more machine may join.
    pub(crate) members: usize,
    pub(crate) copies: usize,
    pub(crate) acknowledge: usize,
    /// Whether the last of them has the role `cache`, and whether its own file has a retention rule.
    pub(crate) has_cache: bool,
    pub(crate) has_retention_at_cache: bool,
    /// Whether the members of a cluster share a bucket.
    pub(crate) has_bucket: bool,
    pub(crate) logins: Logins,
    pub(crate) has_retention: bool,
    pub(crate) has_immutable_tags: bool,
    pub(crate) has_quota: bool,
    pub(crate) has_policy: bool,
    pub(crate) bytes_per_second: u32,
    pub(crate) front: Option<FrontKind>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Kill,
    PowerCut,
    Pause,
    /// No packet passes between this member and the others.
    Isolate,
    /// It and this member are one side of a partition.
    IsolateWith(usize),
    /// Its packets to one other member are lost.
    CutTo(usize),
    /// It accepts no new connections.
    Firewall,
    SlowLink,
    /// Its open connections break.
    Reset,
    FullDisk {
        free: u64,
    },
    /// No work on its disk ends.
    HungDisk,
    /// One write or sync fails, after so many others.
    DiskError {
        after: u64,
    },
    ClockAhead {
        seconds: i64,
    },
    Bucket(BucketFault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BucketFault {
    Gone,
    /// From this member.
    Unreachable,
    /// Some requests fail, before or after their effect.
    Errors,
    WrongBytes,
    IncompleteLists,
    RefusedDeletions,
    /// All earlier requests to delete arrive again.
    LateDeletions,
}

/// The state of the line between two sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// Other traffic delays each packet by seconds.
    Queued,
    /// It works again after the members have lost each other.
    JustBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Change(Change),
    /// The change is interrupted after so many milliseconds, by a fault of that member.
    Interrupted(Change, u64, Fault, usize),
    /// After so many milliseconds of the change, that member gets another one, or else collects garbage.
    Together(Change, u64, usize, Option<Change>),
    /// The healthy members must take this push, and answer.
    Demand(Change),
    /// A member at the other site pulls this push at once.
    DeployAcross(Line, Change),
    /// A deletion is undone, possibly while a member has this fault.
    Undo(Slip, Option<Fault>),
    Operate(Contest),
    Pull(&'static str, &'static str),
    PullAtFront(&'static str, &'static str),
    PushAtFront(Change),
    FaultAtFront(Fault),
    List(&'static str),
    Object(ObjectRequest),
    Fault(Fault),
    Wait {
        seconds: u64,
    },
    /// Three weeks pass.
    Weeks,
    /// Ends all faults, and checks the promises.
    Heal,
    RequireLogins,
    Collect,
    Restart,
    Rotate,
    Merge,
    Join,
    /// The machine has this image before it joins.
    JoinWithImage(usize),
    Leave,
    Exclude,
    /// So many members in turn lose their disks and join again, each as soon as the group says that one may go.
    ReplaceDisks {
        count: usize,
        is_forgotten_first: bool,
        /// Hits each new member while it fills.
        hindrance: Option<Fault>,
    },
    /// The member loses its disk as soon as it has acknowledged the push.
    PushAndLoseDisk(Change),
    /// A byte changes in the member's file of a layer, preferably of this image.
    Damage(usize),
    BackUp,
    /// The member goes back to its last backup.
    Restore,
}

/// What is deleted by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slip {
    Tag,
    Manifest,
    Repository,
}

/// What an operator or a client does to a repository on a bad day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Rename,
    RenameBack,
    CancelRename,
    Purge,
    /// The backup is restored afterwards. Both are interrupted after so many operations of the disk.
    BackUp(u64),
    Push,
    Collect,
}

/// An operation, and what happens while it runs. Each delay is in milliseconds since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contest {
    pub(crate) first: Operation,
    /// After a delay, a member gets another operation.
    pub(crate) second: Option<(u64, usize, Operation)>,
    /// After a delay, a member gets a fault.
    pub(crate) fault: Option<(u64, usize, Fault)>,
    /// The clock of a member is so many seconds ahead from the start.
    pub(crate) skew: Option<(usize, i64)>,
    /// How many seconds the faults last after the operations have answered.
    pub(crate) outage_seconds: u64,
}

/// An action at the machine with this number. It is left out if that is not possible then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step(pub(crate) usize, pub(crate) Action);

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
}

/// Draws one kind of action.
type Generator = fn(&mut Draw<'_>) -> Action;

struct Draw<'a> {
    random: Random,
    setup: &'a Setup,
    /// Few, so that the steps meet.
    repositories: Vec<&'static str>,
}

impl Draw<'_> {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        *self.random.pick(all)
    }

    fn flag(&mut self) -> bool {
        self.random.one_in(2)
    }

    fn repository(&mut self) -> &'static str {
        self.repositories[self.random.below(self.repositories.len())]
    }

    fn image(&mut self) -> usize {
        self.random.below(if self.setup.has_faults { PLAIN_IMAGES } else { IMAGES })
    }

    fn member(&mut self) -> usize {
        let joiner = usize::from(self.random.one_in(4));
        self.random.below(self.setup.members + joiner)
    }

    fn push(&mut self) -> Change {
        let upload = self.pick(&[Upload::Whole, Upload::Chunks, Upload::Mount]);
        Change::Push { repository: self.repository(), tag: self.pick(&TAGS), image: self.image(), upload }
    }

    fn right(&mut self, rights: &[Right]) -> Action {
        Action::Change(Change::Right { right: self.pick(rights), is_given: self.random.one_in(3) })
    }

    fn crash(&mut self) -> Fault {
        self.pick(&[Fault::Kill, Fault::PowerCut])
    }
}

const CONTENT: &[Generator] = &[
    |draw| {
        Action::Change(Change::DeleteTag {
            repository: draw.repository(),
            tag: draw.pick(&TAGS),
            by_rest: draw.flag(),
        })
    },
    |draw| {
        Action::Change(Change::DeleteManifest {
            repository: draw.repository(),
            image: draw.image(),
            by_rest: draw.flag(),
        })
    },
    |draw| {
        Action::Change(Change::SetTag {
            repository: draw.repository(),
            tag: draw.pick(&TAGS),
            image: draw.image(),
        })
    },
    |draw| Action::Change(Change::RemoveRepository(draw.repository())),
    |draw| Action::Change(Change::Prune(draw.repository())),
    |draw| Action::Pull(draw.repository(), draw.pick(&TAGS)),
    |draw| Action::List(draw.repository()),
    |_| Action::Collect,
    |_| Action::Restart,
    |_| Action::Rotate,
    |draw| draw.pick(&[Action::Join, Action::Leave, Action::Merge]),
];

const ACCOUNTS: &[Generator] = &[
    |draw| draw.right(&Right::ALL),
    |draw| draw.right(&Right::RULES),
    |draw| {
        Action::Change(draw.pick(&[
            Change::RemoveRule,
            Change::RemoveTeam,
            Change::AddToken,
            Change::Link,
            Change::Unlink,
        ]))
    },
];

/// Only a single node can say what these must do.
const WITHOUT_FAULTS: &[Generator] = &[
    |draw| {
        Action::Change(Change::DeleteBlob {
            repository: draw.repository(),
            image: draw.image(),
            by_rest: draw.flag(),
        })
    },
    |draw| {
        let repository = draw.repository();
        Action::Change(draw.pick(&[
            Change::CancelUpload(repository),
            Change::Scan(repository),
            Change::RunRule,
            Change::AddQuota(repository),
            Change::EditQuota(repository),
            Change::RemoveQuota,
            Change::UndoSettings,
            Change::AddOwnRule,
            Change::EditOwnRule,
            Change::RemoveOwnRule,
        ]))
    },
];

const FAULTS: &[Generator] = &[
    |draw| Action::Fault(draw.crash()),
    |draw| Action::Interrupted(draw.push(), draw.random.below(40) as u64, draw.crash(), draw.member()),
    |_| Action::Fault(Fault::Pause),
    |_| Action::Fault(Fault::Isolate),
    |draw| Action::Fault(if draw.flag() { Fault::Firewall } else { Fault::CutTo(draw.member()) }),
    |draw| Action::Fault(Fault::FullDisk { free: draw.pick(&[0, 8 << 10, 300 << 10]) }),
    |draw| Action::Fault(Fault::ClockAhead { seconds: draw.pick(&[-3_600, -120, 120, 3_600]) }),
    |draw| Action::Wait { seconds: draw.pick(&[5, 40]) },
    |_| Action::Weeks,
    |draw| {
        let replace = Action::ReplaceDisks { count: 1, is_forgotten_first: true, hindrance: None };
        draw.pick(&[Action::BackUp, Action::BackUp, Action::Restore, replace])
    },
];

const BUCKET_FAULTS: &[Generator] = &[|draw| {
    use BucketFault as Of;
    let outages = [Of::Gone, Of::Unreachable, Of::Errors, Of::RefusedDeletions];
    let lies = [Of::WrongBytes, Of::IncompleteLists, Of::LateDeletions];
    Action::Fault(Fault::Bucket(draw.pick(&[&outages[..], &lies].concat())))
}];

impl Setup {
    fn draw(random: &mut Random) -> Self {
        let (is_swarm, has_faults) = (!random.one_in(4), !random.one_in(3));
        let members = if is_swarm { 2 + random.below(4) } else { 3 };
        let has_cache = members > 3 && random.one_in(2);
        let later = if has_faults { Logins::Always } else { Logins::Later };
        Self {
            has_bucket: !is_swarm && random.one_in(2),
            kind: if is_swarm { Kind::Swarm } else { Kind::Cluster },
            has_faults,
            members,
            copies: (2 + random.below(2)).min(members),
            acknowledge: 1 + random.below(2),
            has_cache,
            has_retention_at_cache: has_cache && random.one_in(2),
            logins: *random.pick(&[Logins::Never, Logins::Always, later]),
            has_retention: random.one_in(2),
            has_immutable_tags: random.one_in(2),
            has_quota: random.one_in(2),
            has_policy: random.one_in(2),
            bytes_per_second: *random.pick(&[100_000, 10_000_000, 100_000_000]),
            front: None,
        }
    }

    /// Without logins and rules.
    pub(crate) fn plain(kind: Kind, members: usize, copies: usize) -> Self {
        Self {
            kind,
            has_faults: true,
            members,
            copies,
            acknowledge: 1,
            has_cache: false,
            has_retention_at_cache: false,
            has_bucket: false,
            logins: Logins::Never,
            has_retention: false,
            has_immutable_tags: false,
            has_quota: false,
            has_policy: false,
            bytes_per_second: 100_000_000,
            front: None,
        }
    }

    pub(crate) fn is_cache(&self, member: usize) -> bool {
        self.has_cache && member == self.members - 1
    }
}

impl Plan {
    pub(crate) fn draw(seed: u64) -> Self {
        let (plan, repositories) = Self::draw_basic(seed);
        plan.with_additions(repositories)
    }

    /// The plan without its additions, and its repositories.
    pub(crate) fn draw_basic(seed: u64) -> (Self, Vec<&'static str>) {
        let mut random = Random::new(seed);
        let setup = Setup::draw(&mut random);
        let choice = if setup.has_faults { &REPOSITORIES[1..4] } else { &REPOSITORIES[1..] };
        let repositories = vec![APP, choice[random.below(choice.len())]];
        let accounts = if setup.logins == Logins::Always { ACCOUNTS } else { &[] };
        let mut generators =
            [CONTENT, accounts, accounts, if setup.has_faults { FAULTS } else { WITHOUT_FAULTS }].concat();
        // A run with few kinds of actions repeats them, which reaches states that a mixture of all would not.
        let share = 2 + random.below(3);
        generators.retain(|_| random.one_in(share));
        if setup.has_bucket && setup.has_faults {
            generators.extend(BUCKET_FAULTS.repeat(2));
        }
        let push: Generator = |draw| Action::Change(draw.push());
        generators.extend(vec![push; 1 + generators.len() / 4]);
        let mut draw = Draw { random, setup: &setup, repositories: repositories.clone() };
        let step = |number: usize| {
            let action = match number {
                _ if number == STEPS / 2 && setup.logins == Logins::Later => Action::RequireLogins,
                _ if setup.has_faults && draw.random.one_in(12) => Action::Heal,
                _ => draw.pick(&generators)(&mut draw),
            };
            Step(draw.member(), action)
        };
        let steps = (0..STEPS).map(step).collect();
        (Self { seed, setup, steps }, repositories)
    }
}
