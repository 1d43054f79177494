//! Changes of accounts that another change overtakes.

use super::*;

/// A store in which other rows arrive just before the first write.
struct OvertakenRows {
    rows: MemoryRows,
    arriving: Mutex<Option<Rows>>,
}

#[dockless_runtime::async_trait]
impl AccountStore for OvertakenRows {
    fn revision(&self) -> std::result::Result<u64, RowError> {
        self.rows.revision()
    }

    fn rows(&self) -> std::result::Result<Rows, RowError> {
        self.rows.rows()
    }

    async fn change(&self, changes: Vec<RowChange>) -> std::result::Result<bool, RowError> {
        let arriving = self.arriving.lock().unwrap().take();
        if let Some(arriving) = arriving {
            *self.rows.0.lock().unwrap() = arriving;
        }
        self.rows.change(changes).await
    }
}

fn team(members: &[&str]) -> Team {
    Team { members: members.iter().map(|name| (*name).to_owned()).collect(), grants: Vec::new() }
}

fn set_team(fixture: &Fixture, name: &str, members: &[&str]) -> Result<()> {
    fixture.run(|accounts, operator| {
        accounts.set_team(operator, "acme", name, Some((team(members), BTreeSet::new())))
    })
}

fn stored_team(fixture: &Fixture, name: &str) -> Team {
    let directory = fixture.run(|accounts, _| accounts.try_current()).unwrap();
    directory.organisations["acme"].teams[name].clone()
}

/// A node whose team `web` has Alice and Bob, and which learns during its first write that Bob has been removed.
fn overtaken_by_a_removal() -> Fixture {
    let other = Fixture::new();
    let rows = || other.access.accounts().unwrap().store.get().unwrap().rows().unwrap();
    set_team(&other, "web", &["alice", "bob"]).unwrap();
    let before = rows();
    set_team(&other, "web", &["alice"]).unwrap();
    let store = OvertakenRows { rows: MemoryRows(Mutex::new(before)), arriving: Mutex::new(Some(rows())) };
    let settings = Settings { accounts: true, ..Settings::default() };
    let access = Access::open(other.simulation.runtime(), None, Vec::new(), [1; 32], settings).unwrap();
    access.connect(Arc::new(store));
    Fixture { access, ..other }
}

#[test]
fn an_overtaken_team_does_not_bring_a_removed_member_back() {
    let fixture = overtaken_by_a_removal();
    assert!(matches!(set_team(&fixture, "web", &["bob"]), Err(AccountError::Conflict(_))));
    assert_eq!(stored_team(&fixture, "web"), team(&["alice"]));
    set_team(&fixture, "web", &["bob"]).unwrap();
    assert_eq!(stored_team(&fixture, "web"), team(&["bob"]));
}

#[test]
fn an_overtaken_change_that_overwrites_nothing_succeeds() {
    for name in ["web", "other"] {
        let fixture = overtaken_by_a_removal();
        set_team(&fixture, name, &["alice"]).unwrap();
        assert_eq!(
            [name, "web"].map(|name| stored_team(&fixture, name)),
            [team(&["alice"]), team(&["alice"])]
        );
    }
}
