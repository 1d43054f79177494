//! Choosing workers, offers, and the form in which questions travel.

use std::collections::HashSet;
use std::time::Duration;

use dockless_runtime::async_trait;
use dockless_runtime::simulation::Simulation;
use serde_json::json;

use super::*;

fn seen_by(own: usize, members: &[(Rank, bool)]) -> Workers {
    let worker = |(id, &(rank, is_reachable)): (usize, &(Rank, bool))| Worker {
        name: String::new(),
        id: id.to_string(),
        rank,
        is_reachable,
        shares_state: true,
        offers: None,
    };
    let mut others: Vec<_> = members.iter().enumerate().map(worker).collect();
    Workers { topology: Topology::Swarm, own: others.remove(own), others, is_settled: true }
}

#[test]
fn all_members_choose_the_same_reachable_storage_member() {
    let members = [(Rank::Cache, true), (Rank::Storage, true), (Rank::Storage, false), (Rank::Storage, true)];
    let mut chosen = std::collections::BTreeSet::new();
    for key in 0..20 {
        let first = |own| seen_by(own, &members).ranked(&key.to_string(), |_| true)[0].id.clone();
        assert_eq!((first(0), first(1)), (first(3), first(3)));
        chosen.insert(first(0));
    }
    assert_eq!(Vec::from_iter(chosen), ["1", "3"]);
}

#[test]
fn an_offer_ends_with_its_last_entry() {
    let jobs = Jobs::new(Simulation::new(1).runtime().clock.clone());
    let [old, new] = [(); 2].map(|()| jobs.offer("sync/a".to_owned(), Value::Null));
    drop(old);
    assert_eq!(jobs.workers().own.details("sync/a").len(), 1);
    drop(new);
    assert!(jobs.offers().is_empty());
}

/// Member 1 answers with the handlers of `jobs`, and member 2 never answers.
struct Loopback {
    jobs: Arc<Jobs>,
    sent: Mutex<Vec<(String, Value)>>,
}

#[async_trait]
impl Members for Loopback {
    fn workers(&self) -> Option<Workers> {
        Some(seen_by(0, &[(Rank::Storage, true); 3]))
    }

    async fn ask(&self, member: &str, message: Message<'_>, _: Duration) -> Result<Value, Unanswered> {
        if member == "2" {
            std::future::pending::<()>().await;
        }
        self.sent.lock().push((message.kind.to_owned(), message.body.clone()));
        self.jobs.answer("0", message).await
    }

    async fn announce_uses(&self, _: &RepositoryName, _: &Uses) {}

    async fn gather_uses(&self, _: &RepositoryName, _: &mut HashSet<String>) -> Result<(), UsesUnavailable> {
        Ok(())
    }
}

#[test]
fn questions_travel_as_released_and_keep_their_permission() {
    const LIMIT: Duration = Duration::from_secs(1);
    const DOUBLE: Question<u32, u32> = Question::new("double", LIMIT);
    const DOUBLE_WITHOUT_ACCOUNTS: RepositoryQuestion<u32, u32> = RepositoryQuestion::new("double", LIMIT);
    const NAME: RepositoryQuestion<(), RepositoryName> = RepositoryQuestion::new("about/name", LIMIT);
    const SUM: RepositoryQuestion<(u32, u32), u32> = RepositoryQuestion::new("about/sum", LIMIT);

    let simulation = Simulation::new(1);
    let jobs = Jobs::new(simulation.runtime().clock.clone());
    let members = Arc::new(Loopback { jobs: jobs.clone(), sent: Mutex::default() });
    jobs.connect(&[members.clone() as Arc<dyn Members>]);
    let owner = Arc::new(());
    DOUBLE.answer(&jobs, &owner, |_, _, number| async move { Ok(2 * number) });
    NAME.answer(&jobs, &owner, |_, asker, ()| async move { Ok(asker.repository) });
    SUM.answer(&jobs, &owner, |_, _, (a, b)| async move { Ok(a + b) });
    simulation.block_on(async move {
        let Answers { answered, unanswered } = DOUBLE.ask_all(&jobs, &jobs.workers().others, &4).await;
        assert!(matches!((&answered[..], &unanswered[..]), ([(_, 8)], [(_, Unanswered::Silent)])));
        let repository = RepositoryName::parse("a").unwrap();
        assert_eq!(NAME.ask(&jobs, "1", &repository, &()).await.unwrap(), repository);
        assert_eq!(SUM.ask(&jobs, "1", &repository, &(1, 2)).await.unwrap(), 3);
        let sent = json!([["double", 4], ["about", "name"], ["about", { "sum": [1, 2] }]]);
        assert_eq!(json!(*members.sent.lock()), sent);

        let forbidden = DOUBLE_WITHOUT_ACCOUNTS.ask(&jobs, "1", &repository, &4).await;
        assert!(matches!(forbidden, Err(Unanswered::Refused)));
        drop(owner);
        assert!(matches!(NAME.ask(&jobs, "1", &repository, &()).await, Err(Unanswered::Refused)));
    });
}
