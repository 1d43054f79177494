//! Logins at a node that cannot read its accounts.

use super::*;

struct FailingRows {
    rows: Arc<dyn AccountStore>,
    fails: AtomicBool,
}

#[dockless_runtime::async_trait]
impl AccountStore for FailingRows {
    fn revision(&self) -> std::result::Result<u64, RowError> {
        self.rows.revision()
    }

    fn rows(&self) -> std::result::Result<Rows, RowError> {
        if self.fails.load(Ordering::Relaxed) { Err(RowError::Contended) } else { self.rows.rows() }
    }

    async fn change(&self, changes: Vec<RowChange>) -> std::result::Result<bool, RowError> {
        self.rows.change(changes).await
    }
}

#[test]
fn credentials_that_the_last_known_accounts_lack_are_postponed() {
    let other = Fixture::new();
    let rows = other.access.accounts().unwrap().store.get().unwrap().clone();
    let store = Arc::new(FailingRows { rows, fails: false.into() });
    let settings = Settings { accounts: true, ..Settings::default() };
    let access = Access::open(other.simulation.runtime(), None, Vec::new(), [1; 32], settings).unwrap();
    access.connect(store.clone());
    access.connect_namespaces(Arc::downgrade(&*NAMESPACES));
    let refusal = |shown| other.simulation.block_on(access.authenticate(shown)).err();
    let basic = |user: &str| Credentials::Basic { user: user.into(), password: "correct horse".into() };
    assert_eq!(refusal(basic("alice")), None);

    store.fails.store(true, Ordering::Relaxed);
    let token = other.run(|accounts, operator| async move {
        accounts.add_user(operator, "carol", Some("correct horse"), false, Refuse).await?;
        let request = TokenRequest { owner: "carol".into(), name: "ci".into(), ..TokenRequest::default() };
        accounts.add_token(operator, &request).await
    });
    let secret = token.unwrap().secret;
    let issued = other.access.issue(&other.user("carol"), &[], None).unwrap();
    let new =
        || [basic("carol"), Credentials::Bearer(secret.clone()), Credentials::Bearer(issued.token.clone())];
    for shown in new() {
        assert_eq!(refusal(shown), Some(Refusal::Unavailable("this node cannot read its accounts")));
    }
    assert_eq!(refusal(basic("alice")), None);

    store.fails.store(false, Ordering::Relaxed);
    assert_eq!(new().map(refusal), [None, None, None]);
    assert_eq!(refusal(basic("dave")), Some(Refusal::Invalid));
}
