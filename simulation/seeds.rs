//! Runs seeds, each in a process of its own, and shortens the plans of those that fail.

#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a test program that starts itself")]

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Mutex;

use dockless_runtime::Clock as _;

use crate::plan::Plan;
use crate::reached::Rare;
use crate::run::{carry_out, simulate};
use crate::{Checked, process, reached, spellings};

const PASSED: &str = "passed: ";
const FAILED: &str = "failed: ";

/// One of so many seeds also runs a swarm of members with different settings.
const SPELLINGS_EVERY: u64 = 8;

/// All that decides a run.
#[derive(Clone)]
struct Case {
    seed: u64,
    /// Whether the plan has no additions.
    is_basic: bool,
    /// The numbers of the steps that are run; `None` for all.
    steps: Option<Vec<usize>>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("DOCKLESS_{name}")).ok()
}

impl Case {
    fn new(seed: u64) -> Self {
        Self { seed, is_basic: false, steps: None }
    }

    fn basic(seed: u64) -> Self {
        Self { is_basic: true, ..Self::new(seed) }
    }

    fn from_environment() -> Self {
        let steps = variable("STEPS")
            .map(|text| text.split_terminator(',').map(|one| one.parse().unwrap()).collect());
        let seed = variable("SEED").map_or(0, |seed| seed.parse().unwrap());
        Self { seed, is_basic: variable("BASIC").is_some(), steps }
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        let steps =
            self.steps.as_ref().map(|steps| Vec::from_iter(steps.iter().map(usize::to_string)).join(","));
        let basic = self.is_basic.then(|| "1".to_owned());
        let all = [
            ("DOCKLESS_SEED", Some(self.seed.to_string())),
            ("DOCKLESS_BASIC", basic),
            ("DOCKLESS_STEPS", steps),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    fn plan(&self) -> Plan {
        let mut plan = if self.is_basic { Plan::draw_basic(self.seed).0 } else { Plan::draw(self.seed) };
        if let Some(steps) = &self.steps {
            plan.steps = steps.iter().map(|number| plan.steps[*number]).collect();
        }
        plan
    }

    /// Returns the trace, and then the names of what it has reached.
    fn run(&self) -> Checked<String> {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", "seeds::one_seed", "--nocapture"])
            .env_clear()
            .env("DOCKLESS_LOG", "off")
            .envs(self.environment());
        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let after = |mark| Some(printed.lines().find_map(|line| line.split_once(mark))?.1.to_owned());
        let panic = || format!("a panic: {}", String::from_utf8_lossy(&output.stderr));
        after(PASSED).ok_or_else(|| after(FAILED).unwrap_or_else(panic))
    }

    /// Leaves out steps as long as the same promise is broken.
    fn shortened(mut self, mut failure: String) -> (Self, String) {
        let promise = |failure: &str| failure.split(':').next().unwrap_or_default().to_owned();
        let mut steps = self.steps.clone().unwrap_or_else(|| Vec::from_iter(0..self.plan().steps.len()));
        for length in [20, 10, 5, 2, 1] {
            for start in (0..steps.len()).step_by(length).rev() {
                let rest = [&steps[..start], &steps[steps.len().min(start + length)..]].concat();
                let shorter = Self { steps: Some(rest.clone()), ..self.clone() };
                if let Some(same) = shorter.run().err().filter(|other| promise(other) == promise(&failure)) {
                    (self, steps, failure) = (shorter, rest, same);
                }
            }
        }
        (self, failure)
    }

    fn report(&self, failure: &str) -> String {
        let Plan { setup, steps, .. } = self.plan();
        let variables = self.environment().into_iter().map(|(name, value)| format!("{name}={value} "));
        let steps = steps.iter().map(|step| format!("\n  at {}: {:?}", step.0, step.1));
        let (variables, steps): (String, String) = (variables.collect(), steps.collect());
        format!(
            "{failure}\n{setup:?}{steps}\nto repeat it with its log: {variables}cargo xtask test simulation one_seed"
        )
    }
}

/// Runs the seed of the environment in this process. The output of a failure has the log of all nodes, or with
/// `DOCKLESS_SHORTEN` the shortened plan.
#[test]
fn one_seed() {
    let case = Case::from_environment();
    if variable("SHORTEN").is_some() {
        let (case, failure) = case.clone().shortened(case.run().expect_err("the seed passes"));
        panic!("{}", case.report(&failure));
    }
    let plan = case.plan();
    let result = simulate(plan.seed, async move |simulation| {
        let _logging = log_to_test(simulation);
        let result = carry_out(simulation, &plan).await;
        let (trace, time) = (process::trace(), simulation.clock().monotonic());
        result.map(|()| format!("{trace:016x}/{time:?} {}", reached::names().join(" ")))
    });
    // A shortened plan is about the first run.
    let has_second_run = case.seed.is_multiple_of(SPELLINGS_EVERY) && !case.is_basic && case.steps.is_none();
    let result = result.and_then(|trace| match has_second_run {
        true => Ok(format!("{trace} {}", spellings::run(case.seed)?.join(" "))),
        false => Ok(trace),
    });
    match result {
        Ok(trace) => println!("{PASSED}{trace}"),
        Err(failure) => {
            println!("{FAILED}{failure}");
            panic!("{failure}");
        }
    }
}

/// Adds the log of all nodes to the output of the test.
pub(crate) fn log_to_test(
    simulation: &dockless_runtime::simulation::Simulation,
) -> tracing::subscriber::DefaultGuard {
    let level =
        variable("LOG").map_or(tracing::level_filters::LevelFilter::INFO, |level| level.parse().unwrap());
    let log = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_timer(Time(simulation.clock()))
        .with_test_writer();
    tracing::subscriber::set_default(log.with_target(false).finish())
}

struct Time(std::sync::Arc<dockless_runtime::simulation::SimClock>);

impl tracing_subscriber::fmt::time::FormatTime for Time {
    fn format_time(&self, output: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        write!(output, "{:9.3}", self.0.monotonic().as_secs_f64())
    }
}

/// Fails with all cases that do, and the shortened plan of the first. Returns how many runs have reached each state.
fn run_all(cases: impl Iterator<Item = Case> + Send, threads: usize) -> BTreeMap<String, usize> {
    let counts = Mutex::new(BTreeMap::from_iter(Rare::ALL.map(|rare| (format!("{rare:?}"), 0))));
    let (cases, failures) = (Mutex::new(cases), Mutex::new(Vec::new()));
    let stops_at_once = variable("FIRST_FAILURE").is_some();
    let next =
        || cases.lock().unwrap().next().filter(|_| !stops_at_once || failures.lock().unwrap().is_empty());
    let work = || {
        while let Some(case) = next() {
            match case.run() {
                Ok(passed) => {
                    let mut counts = counts.lock().unwrap();
                    passed
                        .split_whitespace()
                        .skip(1)
                        .for_each(|name| *counts.entry(name.to_owned()).or_default() += 1);
                }
                Err(failure) => {
                    println!("seed {}: {failure:.600}", case.seed);
                    failures.lock().unwrap().push((case, failure));
                }
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let (counts, failures) = (counts.into_inner().unwrap(), failures.into_inner().unwrap());
    println!("runs that have reached a state:");
    counts.iter().for_each(|(name, count)| println!("{count:7}  {name}"));
    if let Some((case, failure)) = failures.into_iter().min_by_key(|(case, _)| case.seed) {
        let (case, failure) = if stops_at_once { (case, failure) } else { case.shortened(failure) };
        panic!("{}", case.report(&failure));
    }
    counts
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[test]
fn the_first_seeds_keep_the_promises() {
    run_all((1..9).map(Case::new), 1);
}

/// A generator whose steps are always left out would make the seeds pass for nothing.
#[test]
fn two_hundred_seeds_keep_the_promises_and_reach_the_rare_states() {
    // Simulated time does not care, and the tests with real timers that run beside this one get the processors first.
    rustix::process::nice(19).unwrap();
    let mut counts = run_all((9..201).map(Case::new), cores());
    counts.retain(|name, count| *count == 0 && *name != format!("{:?}", Rare::AwayForADay));
    assert!(counts.is_empty(), "no run has reached {:?}", counts.keys());
}

/// They remove, tag and prune at members without a replica, turn logins on late, and give a cache a retention rule.
#[test]
fn seeds_that_found_faults_keep_the_promises() {
    run_all([36, 44, 88, 168, 197].into_iter().map(Case::basic), 1);
}

/// Two members edit one access rule, or rotate the secret, while they are cut off from each other.
#[test]
fn seeds_with_concurrent_administrators_keep_the_promises() {
    run_all([35, 37, 256, 599].into_iter().map(Case::basic), 1);
}

/// A deleted image is pushed again behind a full line, a new member's disk is full, and a cut-off member's disk fails.
#[test]
fn seeds_with_slow_lines_and_bad_disks_keep_the_promises() {
    run_all([910_147, 910_192, 910_386].into_iter().map(Case::new), 1);
}

/// Only a member that has pulled it has a collected manifest, and members with wrong clocks rename and purge.
#[test]
fn seeds_with_leftovers_and_wrong_clocks_keep_the_promises() {
    run_all([1_116_008, 1_116_068, 1_116_288, 1_116_398, 1_126_738].into_iter().map(Case::new), 1);
}

/// `DOCKLESS_SEEDS=FIRST..END` chooses others. With `DOCKLESS_FIRST_FAILURE`, it ends at one.
#[test]
#[ignore = "long"]
fn many_seeds_keep_the_promises() {
    let seeds = variable("SEEDS").unwrap_or_else(|| "201..701".to_owned());
    let (first, end) = seeds.split_once("..").expect("DOCKLESS_SEEDS is FIRST..END");
    run_all((first.parse().unwrap()..end.parse().unwrap()).map(Case::new), cores());
}

#[test]
fn a_seed_repeats_its_run_exactly() {
    let mut traces = Vec::new();
    for kind in [crate::plan::Kind::Swarm, crate::plan::Kind::Cluster] {
        let is_meant = |plan: &Plan| plan.setup.kind == kind && plan.setup.has_faults;
        let case = Case::new((1..).map(Plan::draw).find(is_meant).unwrap().seed);
        traces.push(case.run().unwrap());
        assert_eq!(case.run().as_ref(), Ok(traces.last().unwrap()), "{kind:?}");
    }
    assert_ne!(traces[0], traces[1]);
}
