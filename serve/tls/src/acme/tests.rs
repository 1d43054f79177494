//! Members that share a row, on a simulated clock. The tests of `tests/clients/certificates.rs` run real orders.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_registry::access::{RowChange, RowError, Rows};
use dockless_runtime::simulation::Simulation;
use dockless_runtime::{Clock as _, async_trait};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::domain::Claim;
use super::order::{OrderError, retry_after};
use super::*;

const NAME: &str = "registry.example.org";
const DIRECTORY: &str = "https://authority.invalid/directory";
const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;

#[derive(Default)]
struct Ledger {
    rows: Mutex<Rows>,
    is_full: AtomicBool,
}

#[async_trait]
impl AccountStore for Ledger {
    fn revision(&self) -> Result<u64, RowError> {
        Ok(0)
    }

    fn rows(&self) -> Result<Rows, RowError> {
        Ok(self.rows.lock().unwrap().clone())
    }

    async fn change(&self, changes: Vec<RowChange>) -> Result<bool, RowError> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(RowError::store(std::io::Error::other("the disk is full")));
        }
        let (rows, RowChange { key, before, after }) =
            (&mut self.rows.lock().unwrap().rows, changes[0].clone());
        Ok(rows.get(&key) == before.as_ref() && rows.insert(key, after.unwrap()) == before)
    }
}

struct Members {
    simulation: Simulation,
    ledger: Arc<Ledger>,
}

impl Members {
    fn new() -> Self {
        let simulation = Simulation::new(1);
        simulation.clock().jump_wall(1_800_000_000_000);
        Self { simulation, ledger: Arc::default() }
    }

    fn start(&self, member: &str, directory: &str) -> Domain {
        self.start_for(NAME, member, directory)
    }

    fn start_for(&self, name: &str, member: &str, directory: &str) -> Domain {
        let (domains, directory) = (vec![name.to_uppercase(), name.to_owned()], directory.to_owned());
        let acme = Acme {
            domains,
            directory,
            ca: None,
            contact: None,
            dns_program: None,
            external_account: None,
            rows: self.ledger.clone(),
        };
        let [domain] =
            Domain::open_all(&self.simulation.runtime(), &acme, member).unwrap().try_into().unwrap();
        domain
    }

    fn claim(&self, domain: &Domain) -> Option<Claim> {
        self.simulation.block_on(domain.claim()).unwrap()
    }

    /// Lets a member claim the order, and end it with this result.
    fn order(&self, domain: &Domain, result: Result<String, OrderError>) {
        let claim = self.claim(domain).expect("a certificate is due");
        self.simulation.block_on(domain.conclude(&claim, result)).unwrap();
    }

    /// A certificate for 90 days that was issued some days ago.
    fn certificate(&self, name: &str, days_ago: u32) -> String {
        let (key, mut params) =
            (KeyPair::generate().unwrap(), CertificateParams::new([name.to_owned()]).unwrap());
        let day = Duration::from_secs(86_400);
        let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(self.simulation.clock().unix_ms());
        params.not_before = now - day * days_ago;
        params.not_after = params.not_before + day * 90;
        params.self_signed(&key).unwrap().pem() + &key.serialize_pem()
    }

    fn pass(&self, ms: i64) {
        self.simulation.clock().jump_wall(ms);
    }
}

fn served(domain: &Domain) -> Vec<u8> {
    domain.certificate().unwrap().cert[0].to_vec()
}

#[test]
fn one_member_orders_and_all_answer_the_challenge() {
    let members = Members::new();
    let [a, b] = ["a", "b"].map(|member| members.start(member, DIRECTORY));
    let claim = members.claim(&a).unwrap();
    assert!(members.claim(&b).is_none() && b.challenge().is_none());
    assert!(b.problem().unwrap().contains("has no certificate yet"));
    members.simulation.block_on(a.publish(&claim, [7; 32])).unwrap();
    assert!(b.challenge().unwrap().cert[0].windows(32).any(|part| part == [7; 32]));
    members.simulation.block_on(a.conclude(&claim, Ok(members.certificate(NAME, 0)))).unwrap();
    assert!(members.claim(&b).is_none() && b.challenge().is_none() && b.problem().is_none());
    assert_eq!(served(&a), served(&b));
    assert_eq!(served(&a), served(&members.start("a", DIRECTORY)), "a restart keeps it");
}

#[test]
fn a_failed_renewal_keeps_the_certificate_and_warns_on_all_members() {
    let members = Members::new();
    let [a, b] = ["a", "b"].map(|member| members.start(member, DIRECTORY));
    members.order(&a, Ok(members.certificate(NAME, 0)));
    let first = served(&a);
    members.pass(59 * DAY_MS);
    assert!(members.claim(&a).is_none() && members.claim(&b).is_none());
    members.pass(2 * DAY_MS);
    for minutes in [1, 2, 4] {
        members.order(&a, Err(OrderError::Timeout));
        members.pass(minutes * MINUTE_MS - 1);
        assert!(members.claim(&a).is_none() && members.claim(&b).is_none(), "all members wait");
        members.pass(1);
    }
    assert!(b.problem().unwrap().contains("stays in use and expires on"), "{:?}", b.problem());
    assert_eq!(served(&b), first);
    members.pass(30 * DAY_MS);
    assert!(b.problem().unwrap().contains("expired on"));
    members.order(&b, Ok(members.certificate(NAME, 0)));
    assert!(members.claim(&a).is_none() && a.problem().is_none() && served(&a) != first);
}

#[test]
fn a_reload_or_restart_ends_the_wait_once() {
    let members = Members::new();
    let a = members.start("a", DIRECTORY);
    members.order(&a, Err(OrderError::Timeout));
    assert!(members.claim(&a).is_none());
    a.retry_now();
    assert!(members.claim(&a).is_some());
    let restarted = members.start("a", DIRECTORY);
    members.order(&restarted, Err(OrderError::Timeout));
    assert!(members.claim(&restarted).is_none());
}

#[test]
fn a_restart_loop_does_not_order_at_each_start() {
    let members = Members::new();
    for _ in 0..5 {
        members.order(&members.start("a", DIRECTORY), Err(OrderError::Timeout));
    }
    assert!(members.claim(&members.start("a", DIRECTORY)).is_none());
    members.pass(12 * MINUTE_MS);
    assert!(members.claim(&members.start("a", DIRECTORY)).is_some());
}

#[test]
fn the_order_of_a_lost_member_is_taken_over() {
    let members = Members::new();
    let [a, b] = ["a", "b"].map(|member| members.start(member, DIRECTORY));
    let lost = members.claim(&a).unwrap();
    members.pass(3 * MINUTE_MS);
    let claim = members.claim(&b).unwrap();
    let late = members.simulation.block_on(a.publish(&lost, [1; 32])).unwrap_err();
    members.simulation.block_on(a.conclude(&lost, Err(late))).unwrap();
    members.simulation.block_on(b.publish(&claim, [2; 32])).unwrap();
    assert!(a.problem().unwrap().ends_with("it is being ordered"));
}

#[test]
fn a_lease_from_a_wrong_clock_blocks_nobody() {
    let members = Members::new();
    let [a, b] = ["a", "b"].map(|member| members.start(member, DIRECTORY));
    members.pass(400 * DAY_MS);
    assert!(members.claim(&a).is_some());
    members.pass(-400 * DAY_MS);
    assert!(members.claim(&b).is_some());
}

#[test]
fn a_certificate_that_cannot_be_stored_is_served_and_stored_later() {
    let members = Members::new();
    let a = members.start("a", DIRECTORY);
    let claim = members.claim(&a).unwrap();
    members.ledger.is_full.store(true, Ordering::Relaxed);
    members.simulation.block_on(a.conclude(&claim, Ok(members.certificate(NAME, 0)))).unwrap_err();
    let first = served(&a);
    members.ledger.is_full.store(false, Ordering::Relaxed);
    assert!(members.claim(&a).is_none());
    assert_eq!(served(&members.start("b", DIRECTORY)), first);
}

#[test]
fn members_with_different_authorities_order_once_each() {
    let members = Members::new();
    let a = members.start("a", DIRECTORY);
    members.order(&a, Ok(members.certificate(NAME, 0)));
    let b = members.start("b", "https://other.invalid/directory");
    assert_eq!(served(&a), served(&b), "until it has its own");
    members.order(&b, Ok(members.certificate(NAME, 0)));
    assert!(members.claim(&a).is_none() && members.claim(&b).is_none());
    assert_ne!(served(&a), served(&b));
}

#[test]
fn an_unusable_certificate_counts_as_a_failed_order() {
    let members = Members::new();
    let table = [
        ("nonsense".to_owned(), "another name or key"),
        (members.certificate("other.example.org", 0), "another name or key"),
        (members.certificate(NAME, 80), "check the clock"),
    ];
    for (pem, problem) in table {
        let a = members.start("a", DIRECTORY);
        members.order(&a, Ok(pem));
        assert!(members.claim(&a).is_none());
        assert!(a.problem().unwrap().contains(problem), "{:?}", a.problem());
    }
}

#[test]
fn a_row_of_a_later_release_is_not_overwritten() {
    let members = Members::new();
    members
        .ledger
        .rows
        .lock()
        .unwrap()
        .rows
        .insert(format!("key/acme/{NAME}"), r#"{"version":2}"#.to_owned());
    let claimed = members.simulation.block_on(members.start("a", DIRECTORY).claim());
    assert!(matches!(claimed, Err(RowError::LaterFormat { .. })));
}

#[test]
fn all_names_and_members_order_with_one_account() {
    let members = Members::new();
    let key = |name, member| members.claim(&members.start_for(name, member, DIRECTORY)).unwrap().account_key;
    let first = key("a.example.org", "a");
    assert!(first.contains("PRIVATE KEY"));
    assert_eq!([key("b.example.org", "a"), key("c.example.org", "b")], [first.clone(), first]);
}

#[test]
fn names_with_a_certificate_keep_their_earlier_accounts_and_others_join_the_first() {
    let members = Members::new();
    let key = |name: &str, has_certificate: bool| {
        let certificates =
            has_certificate.then(|| serde_json::json!({ DIRECTORY: members.certificate(name, 70) }));
        let row = serde_json::json!({
            "version": 1, "account_key": format!("key of {name}"), "certificates": certificates.unwrap_or(serde_json::json!({})),
        });
        members.ledger.rows.lock().unwrap().rows.insert(format!("key/acme/{name}"), row.to_string());
        members.claim(&members.start_for(name, "a", DIRECTORY)).unwrap().account_key
    };
    assert_eq!(key("a.example.org", true), "key of a.example.org");
    assert_eq!(key("b.example.org", true), "key of b.example.org");
    assert_eq!(key("refused.example.org", false), "key of a.example.org");
}

#[test]
fn neither_a_reload_nor_a_restart_ends_the_wait_that_the_authority_demands() {
    let members = Members::new();
    let limited =
        || OrderError::Limited { cause: Box::new(OrderError::Timeout), wait: Duration::from_secs(86_400) };
    let a = members.start("a", DIRECTORY);
    members.order(&a, Err(limited()));
    assert!(a.problem().unwrap().contains("asked again in 1440 minutes"), "{:?}", a.problem());
    members.pass(DAY_MS - 1);
    a.retry_now();
    assert!(members.claim(&a).is_none() && members.claim(&members.start("b", DIRECTORY)).is_none());
    members.pass(1);
    members.order(&a, Err(limited()));
    assert!(members.claim(&members.start("a", "https://other.invalid/directory")).is_some());
}

#[test]
fn retry_after_is_a_number_or_a_date_and_has_a_limit() {
    let seconds = |value| retry_after(value, 1_445_412_480_000).map(|wait| wait.as_secs());
    assert_eq!(seconds("90"), Some(90));
    assert_eq!(seconds("Wed, 21 Oct 2015 07:30:00 GMT"), Some(120));
    assert_eq!(seconds("Wed, 21 Oct 2015 07:00:00 GMT"), Some(0));
    assert_eq!(seconds("99999999999"), Some(7 * 86_400));
    assert_eq!([seconds("soon"), seconds("-1")], [None, None]);
}
