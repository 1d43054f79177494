//! Adds sequences of steps to a plan that would hardly ever be drawn one by one, and a node in front of the group.
//!
//! They come from a random stream of their own, so a change here leaves the basic plan of each seed as it is.

use dockless_runtime::simulation::Random;

use super::{
    APP, ARTIFACTS, Action, Contest, Draw, Fault, FrontKind, IMMUTABLE, Kind, Line, Logins, Operation, Plan,
    Slip, Step, TAGS,
};
use crate::change::{Change, INDEX, PLAIN_IMAGES, REFERRER, Upload};
use crate::objects::{KEYS, ObjectRequest};

/// Longer than `swarm.absent_after` and the pause of a push; than the hour of background collection; than `gc.grace`.
const MINUTES: u64 = 11 * 60;
const HOUR: u64 = 70 * 60;
const DAY: u64 = 25 * 3_600;

/// A simulated day takes as long as a hundred other runs.
const DAY_ONE_IN: usize = 100;
const HOUR_ONE_IN: usize = 10;

/// The share of the seeds in which a deletion is undone.
const SLIP_ONE_IN: u64 = 4;

/// The share of the seeds with a rename, purge or backup beside other events.
const CONTEST_ONE_IN: u64 = 2;

/// More disk operations than most backups and restores have.
const DISK_OPERATIONS_MAX: usize = 200;

/// The number of single requests over S3 in a run without logins.
const OBJECT_REQUESTS: usize = 6;

type Sequence = fn(&mut Draw<'_>) -> Vec<Step>;

impl Draw<'_> {
    /// Two different members.
    fn pair(&mut self) -> (usize, usize) {
        let one = self.random.below(self.setup.members);
        (one, (one + 1 + self.random.below(self.setup.members - 1)) % self.setup.members)
    }

    /// No setting refuses it.
    fn push_to(&mut self, tag: &'static str) -> Change {
        Change::Push {
            repository: APP,
            tag,
            image: self.image(),
            upload: self.pick(&[Upload::Whole, Upload::Chunks]),
        }
    }

    fn plain_push(&mut self) -> Change {
        let tag = self.pick(&TAGS);
        self.push_to(tag)
    }

    /// Something that takes away what this push brings.
    fn removal(&mut self, push: Change) -> Change {
        let Change::Push { repository, tag, image, .. } = push else { unreachable!("{push:?} is no push") };
        let by_rest = self.flag();
        self.pick(&[
            Change::DeleteTag { repository, tag, by_rest },
            Change::DeleteManifest { repository, image, by_rest },
            Change::RemoveRepository(repository),
        ])
    }

    /// A tag gets an image, and then another across the line between two sites.
    fn deployment(&mut self) -> Vec<Step> {
        let (near, tag) = (self.random.below(self.setup.members - 1), self.pick(&TAGS));
        let deploy = Action::DeployAcross(self.pick(&[Line::Queued, Line::JustBack]), self.push_to(tag));
        vec![Step(self.pair().0, Action::Change(self.push_to(tag))), Step(near, deploy)]
    }

    /// Two members get different images for one immutable tag: across a partition, at once, or after a crash.
    fn rival_releases(&mut self) -> Vec<Step> {
        let ((one, other), tag, image) = (self.pair(), self.pick(&["v1", "v2"]), self.image());
        let [first, second] = [image, (image + 1) % PLAIN_IMAGES].map(|image| Change::Push {
            repository: IMMUTABLE,
            tag,
            image,
            upload: Upload::Whole,
        });
        let delay_ms = self.random.below(40) as u64;
        let mut steps = match self.random.below(3) {
            0 => vec![Step(one, Action::Fault(Fault::Isolate)), Step(one, Action::Change(first))],
            1 => vec![Step(one, Action::Together(first, delay_ms, other, Some(second)))],
            _ => {
                vec![Step(one, Action::Interrupted(first, delay_ms, self.crash(), self.pick(&[one, other])))]
            }
        };
        steps.extend([second, first].map(|push| Step(other, Action::Change(push))));
        steps
    }

    fn object_request(&mut self) -> Step {
        use ObjectRequest::{Delete, Get, List, Put};
        let key = self.pick(&KEYS);
        Step(self.member(), Action::Object(self.pick(&[Put(key), Put(key), Delete(key), Get(key), List])))
    }

    /// An object is changed on each side of a fault, and then read on the other.
    fn objects_across_fault(&mut self) -> Vec<Step> {
        use ObjectRequest::{Delete, Get, List, Put};
        let ((broken, other), key) = (self.pair(), self.pick(&KEYS));
        let companion = self.member();
        let any = self.any_fault(companion);
        let fault = self.pick(&[Fault::Isolate, Fault::IsolateWith(companion), Fault::CutTo(other), any]);
        let mut steps = vec![
            Step(broken, Action::Object(Put(key))),
            Step(broken, Action::Fault(fault)),
            Step(broken, Action::Wait { seconds: self.pick(&[0, 0, 5, 40]) }),
        ];
        for (writer, reader) in [(other, broken), (broken, other)] {
            let change = self.pick(&[Put(key), Put(key), Delete(key)]);
            steps.push(Step(writer, Action::Object(change)));
            steps.extend([Get(key), List].map(|read| Step(reader, Action::Object(read))));
        }
        steps
    }

    /// Operations take between milliseconds and seconds, depending on the group and its lines.
    fn delay_ms(&mut self) -> u64 {
        let most = self.pick(&[30, 300, 3_000]);
        self.random.below(most) as u64
    }

    fn contest(&mut self) -> Step {
        use Operation::{BackUp, CancelRename, Collect, Purge, Push, Rename, RenameBack};
        let (at, other) = self.pair();
        let back_up = BackUp(self.random.below(DISK_OPERATIONS_MAX) as u64);
        let first = self.pick(&[Rename, Rename, Purge, back_up]);
        let mut rivals = vec![Rename, Purge, back_up];
        if first == Rename {
            rivals.extend([RenameBack, CancelRename, Push, Push]);
        }
        // A collection at one member only would differ from that of a single node.
        if self.setup.has_faults {
            rivals.push(Collect);
        }
        let mut contest = Contest { first, second: None, fault: None, skew: None, outage_seconds: 0 };
        if !self.random.one_in(4) {
            contest.second = Some((self.delay_ms(), self.pick(&[at, other, other]), self.pick(&rivals)));
        }
        if self.setup.has_faults && !self.random.one_in(4) {
            contest.fault = Some((self.delay_ms(), self.pick(&[at, other]), self.absence()));
            contest.outage_seconds = self.pick(&[0, 10, 100]);
        }
        if self.setup.has_faults && self.random.one_in(3) {
            contest.skew = Some((self.pick(&[at, other]), self.pick(&[-3_600, -120, 120, 3_600])));
        }
        Step(at, Action::Operate(contest))
    }

    fn absence(&mut self) -> Fault {
        self.pick(&[Fault::Kill, Fault::PowerCut, Fault::Pause, Fault::Isolate])
    }

    fn any_fault(&mut self, other: usize) -> Fault {
        let (absence, after) = (self.absence(), self.random.below(30) as u64);
        self.pick(&[
            absence,
            absence,
            Fault::IsolateWith(other),
            Fault::Firewall,
            Fault::SlowLink,
            Fault::Reset,
            Fault::HungDisk,
            Fault::DiskError { after },
            Fault::FullDisk { free: 0 },
        ])
    }
}

const WITH_FAULTS: &[Sequence] = &[
    |draw| {
        let ((one, other), tag) = (draw.pair(), draw.pick(&TAGS));
        let [first, second] = [(); 2].map(|()| Action::Change(draw.push_to(tag)));
        vec![Step(one, Action::Fault(Fault::Isolate)), Step(one, first), Step(other, second)]
    },
    |draw| {
        let ((away, other), push) = (draw.pair(), draw.plain_push());
        vec![
            Step(away, Action::Change(push)),
            Step(away, Action::Heal),
            Step(away, Action::Fault(draw.absence())),
            Step(other, Action::Change(draw.removal(push))),
            Step(other, Action::Weeks),
            Step(other, Action::Collect),
        ]
    },
    |draw| {
        let ((one, other), push) = (draw.pair(), draw.plain_push());
        let later = [draw.removal(push), draw.plain_push()];
        vec![
            Step(one, Action::Change(push)),
            Step(one, Action::BackUp),
            Step(other, Action::Change(draw.pick(&later))),
            Step(one, Action::Restore),
        ]
    },
    |draw| {
        let ((away, other), push) = (draw.pair(), draw.plain_push());
        let seconds = match draw.random.below(DAY_ONE_IN) {
            // The heartbeats of a cluster would make it minutes.
            0 if draw.setup.kind == Kind::Swarm => DAY,
            number if number % HOUR_ONE_IN == 1 => HOUR,
            _ => MINUTES,
        };
        vec![
            Step(away, Action::Change(push)),
            Step(away, Action::Fault(draw.absence())),
            Step(other, Action::Wait { seconds }),
            Step(other, Action::Demand(draw.plain_push())),
        ]
    },
    |draw| {
        let ((broken, other), push) = (draw.pair(), draw.plain_push());
        vec![
            Step(broken, Action::Change(push)),
            Step(broken, Action::Heal),
            Step(broken, Action::Fault(draw.any_fault(other))),
            Step(other, Action::Demand(draw.plain_push())),
        ]
    },
    |draw| {
        let (broken, other) = draw.pair();
        vec![
            Step(broken, Action::Fault(draw.any_fault(other))),
            Step(other, Action::Demand(draw.plain_push())),
        ]
    },
    |draw| {
        let ((one, other), tag) = (draw.pair(), draw.pick(&TAGS));
        let (push, delay_ms, other) =
            (draw.push_to(tag), draw.random.below(40) as u64, draw.pick(&[one, other]));
        let rivals = [draw.push_to(tag), draw.removal(push)];
        vec![Step(one, Action::Together(push, delay_ms, other, Some(draw.pick(&rivals))))]
    },
    // The layers of a deleted image are due for collection while a push relies on them.
    |draw| {
        let ((one, other), push) = (draw.pair(), draw.plain_push());
        let (delay_ms, other) = (draw.random.below(40) as u64, draw.pick(&[one, other]));
        vec![
            Step(one, Action::Change(push)),
            Step(one, Action::Change(draw.removal(push))),
            Step(one, Action::Weeks),
            Step(one, Action::Together(push, delay_ms, other, None)),
        ]
    },
    |draw| vec![Step(draw.member(), Action::PushAndLoseDisk(draw.plain_push()))],
    |draw| {
        let (one, count) = (draw.pair().0, 1 + draw.random.below(3));
        let hindrance = draw.pick(&[None, Some(Fault::Isolate), Some(Fault::FullDisk { free: 300 << 10 })]);
        let replace = Action::ReplaceDisks { count, is_forgotten_first: draw.flag(), hindrance };
        vec![Step(one, Action::Change(draw.plain_push())), Step(one, replace)]
    },
    |draw| {
        let one = draw.pair().0;
        vec![Step(one, Action::Change(draw.plain_push())), Step(one, Action::Damage(draw.image()))]
    },
    |draw| vec![Step(draw.pair().0, Action::Exclude)],
    // An image, its referrer and an index are pushed beside a fault, or interrupted by one.
    |draw| {
        let (broken, other) = draw.pair();
        let push = |tag, image| Change::Push { repository: ARTIFACTS, tag, image, upload: Upload::Whole };
        let (after_ms, crash) = (draw.random.below(60) as u64, draw.crash());
        let mut late = [push("v2", REFERRER), push("latest", INDEX)];
        late.rotate_left(draw.random.below(2));
        vec![
            Step(broken, Action::Change(push("v1", 0))),
            Step(draw.pick(&[broken, other]), Action::Interrupted(late[0], after_ms, crash, broken)),
            Step(other, Action::Change(late[1])),
            Step(other, Action::Pull(ARTIFACTS, "latest")),
        ]
    },
    |draw| vec![Step(draw.setup.members, Action::JoinWithImage(draw.image()))],
];

const AT_FRONT: &[Sequence] = &[
    |draw| {
        let tag = draw.pick(&TAGS);
        vec![Step(draw.pair().0, Action::Change(draw.push_to(tag))), Step(0, Action::PullAtFront(APP, tag))]
    },
    |draw| vec![Step(0, Action::PullAtFront(draw.repository(), draw.pick(&TAGS)))],
    |draw| vec![Step(0, Action::PushAtFront(draw.plain_push()))],
    |draw| vec![Step(0, Action::FaultAtFront(draw.pick(&[Fault::Kill, Fault::PowerCut, Fault::Isolate])))],
];

impl Plan {
    pub(super) fn with_additions(mut self, repositories: Vec<&'static str>) -> Self {
        let (mut random, setup) = (Random::new(!self.seed), &mut self.setup);
        if setup.kind == Kind::Cluster && random.one_in(5) {
            setup.members = 5;
        }
        let cache = if setup.kind == Kind::Cluster { FrontKind::Agent } else { FrontKind::Guest };
        let front = *random.pick(&[cache, cache, FrontKind::Mirror, FrontKind::Target]);
        setup.front = random.one_in(3).then_some(front);
        let counts = [
            (WITH_FAULTS, if setup.has_faults { 1 + random.below(3) } else { 0 }),
            (AT_FRONT, if setup.front.is_some() { 6 } else { 0 }),
        ];
        let mut draw = Draw { random, setup, repositories };
        let mut parts = Vec::from_iter(self.steps.iter().map(|step| vec![*step]));
        for (sequences, count) in counts {
            for _ in 0..count {
                let steps = draw.pick(sequences)(&mut draw);
                parts.insert(draw.random.below(parts.len() + 1), steps);
            }
        }
        // Only such a swarm takes a machine with images, so the sequences above seldom get there.
        let takes_images = draw.setup.kind == Kind::Swarm && draw.setup.logins == Logins::Never;
        if takes_images && draw.setup.has_faults && draw.random.one_in(3) {
            let join = Step(draw.setup.members, Action::JoinWithImage(draw.image()));
            parts.insert(draw.random.below(parts.len() + 1), vec![join]);
        }
        if draw.setup.kind == Kind::Swarm && draw.setup.has_faults && draw.random.one_in(4) {
            let steps = draw.deployment();
            parts.insert(draw.random.below(parts.len() + 1), steps);
        }
        if self.seed % SLIP_ONE_IN == 1 {
            let slip = draw.pick(&[Slip::Tag, Slip::Manifest, Slip::Repository, Slip::Repository]);
            let fault = draw.setup.has_faults.then(|| draw.absence());
            let undo = Step(draw.random.below(draw.setup.members), Action::Undo(slip, fault));
            parts.insert(draw.random.below(parts.len() + 1), vec![undo]);
        }
        if draw.setup.has_faults && draw.setup.has_immutable_tags && draw.flag() {
            let steps = draw.rival_releases();
            parts.insert(draw.random.below(parts.len() + 1), steps);
        }
        if draw.setup.logins == Logins::Never {
            for _ in 0..OBJECT_REQUESTS {
                let step = draw.object_request();
                parts.insert(draw.random.below(parts.len() + 1), vec![step]);
            }
            if draw.setup.has_faults {
                let steps = draw.objects_across_fault();
                parts.insert(draw.random.below(parts.len() + 1), steps);
            }
        }
        if self.seed.is_multiple_of(CONTEST_ONE_IN) {
            let step = draw.contest();
            parts.insert(draw.random.below(parts.len() + 1), vec![step]);
        }
        Self { steps: parts.concat(), ..self }
    }
}
