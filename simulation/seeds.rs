//! Runs seeds, each in a process of its own, and shortens the plans of those that fail.

#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a test program that starts itself")]

use std::process::Command;
use std::sync::Mutex;

use dockless_runtime::Clock as _;

use crate::plan::Plan;
use crate::run::{carry_out, simulate};
use crate::{Checked, process};

const PASSED: &str = "passed: ";
const FAILED: &str = "failed: ";

/// All that decides a run.
#[derive(Clone)]
struct Case {
    seed: u64,
    /// The numbers of the steps that are run; `None` for all.
    steps: Option<Vec<usize>>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("DOCKLESS_{name}")).ok()
}

impl Case {
    fn new(seed: u64) -> Self {
        Self { seed, steps: None }
    }

    fn from_environment() -> Self {
        let steps = variable("STEPS")
            .map(|text| text.split_terminator(',').map(|one| one.parse().unwrap()).collect());
        Self { seed: variable("SEED").map_or(0, |seed| seed.parse().unwrap()), steps }
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        let steps =
            self.steps.as_ref().map(|steps| Vec::from_iter(steps.iter().map(usize::to_string)).join(","));
        let all = [("DOCKLESS_SEED", Some(self.seed.to_string())), ("DOCKLESS_STEPS", steps)];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    fn plan(&self) -> Plan {
        let mut plan = Plan::draw(self.seed);
        if let Some(steps) = &self.steps {
            plan.steps = steps.iter().map(|number| plan.steps[*number]).collect();
        }
        plan
    }

    /// Returns the trace.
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
        let mut steps = Vec::from_iter(0..Plan::draw(self.seed).steps.len());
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

/// Runs the seed of the environment in this process. The output of a failure has the log of all nodes.
#[test]
fn one_seed() {
    let plan = Case::from_environment().plan();
    let result = simulate(plan.seed, async move |simulation| {
        let _logging = log_to_test(simulation);
        let result = carry_out(simulation, &plan).await;
        result.map(|()| format!("{:016x} after {:?}", process::trace(), simulation.clock().monotonic()))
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

/// Fails with all seeds that do, and the shortened plan of the first.
fn run_all(seeds: impl Iterator<Item = u64> + Send, threads: usize) {
    let (seeds, failures) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next();
    let work = || {
        while let Some(seed) = next() {
            if let Err(failure) = Case::new(seed).run() {
                println!("seed {seed}: {failure:.600}");
                failures.lock().unwrap().push((seed, failure));
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    if let Some((seed, failure)) = failures.into_inner().unwrap().into_iter().min() {
        let (case, failure) = Case::new(seed).shortened(failure);
        panic!("{}", case.report(&failure));
    }
}

#[test]
fn the_first_seeds_keep_the_promises() {
    run_all(1..9, 1);
}

/// They remove, tag and prune at members without a replica, turn logins on late, and give a cache a retention rule.
#[test]
fn seeds_that_found_faults_keep_the_promises() {
    run_all([36, 44, 88, 168, 197].into_iter(), 1);
}

/// Two members edit one access rule, or rotate the secret, while they are cut off from each other.
#[test]
fn seeds_with_concurrent_administrators_keep_the_promises() {
    run_all([35, 37, 256, 599].into_iter(), 1);
}

/// `DOCKLESS_SEEDS=FIRST..END` chooses others.
#[test]
#[ignore = "long"]
fn many_seeds_keep_the_promises() {
    let seeds = variable("SEEDS").unwrap_or_else(|| "1..501".to_owned());
    let (first, end) = seeds.split_once("..").expect("DOCKLESS_SEEDS is FIRST..END");
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    run_all(first.parse().unwrap()..end.parse().unwrap(), threads);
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
