//! The tests of `#[async_trait]`, which its own crate cannot use.

use std::sync::Arc;

use futures_util::FutureExt as _;

use crate::async_trait;

#[async_trait]
trait Example: Send + Sync {
    async fn join(
        &self,
        first: &str,
        second: Option<&str>,
        brackets: (char, char),
    ) -> Box<dyn ToString + Send>;

    async fn wait(self: Arc<Self>, _: Arc<()>, _unused: Arc<()>);

    async fn name(&self) -> &'static str {
        "default"
    }
}

struct Separator(String);

#[async_trait]
impl Example for Separator {
    async fn join(
        &self,
        first: &str,
        second: Option<&str>,
        (open, close): (char, char),
    ) -> Box<dyn ToString + Send> {
        let Some(second) = second else { return Box::new(0) };
        Box::new(format!("{open}{first}{}{second}{close}", self.0))
    }

    async fn wait(self: Arc<Self>, _: Arc<()>, _unused: Arc<()>) {
        std::future::pending::<()>().await;
    }
}

#[test]
fn methods_borrow_arguments_of_different_lifetimes() {
    let example: &dyn Example = &Separator("-".to_owned());
    let join = |second| example.join("a", second, ('(', ')')).now_or_never().unwrap().to_string();
    let short_lived = "b".to_owned();
    assert_eq!([join(Some(&short_lived)), join(None)], ["(a-b)", "0"]);
    assert_eq!(example.name().now_or_never(), Some("default"));
}

#[test]
fn the_future_owns_arguments_that_it_does_not_use() {
    let (example, guard) = (Arc::new(Separator(String::new())), Arc::new(()));
    let owners = || (Arc::strong_count(&example), Arc::strong_count(&guard));
    let mut waiting = example.clone().wait(guard.clone(), guard.clone());
    assert_eq!(owners(), (2, 3));
    assert_eq!((&mut waiting).now_or_never(), None);
    assert_eq!(owners(), (2, 3));
    drop(waiting);
    assert_eq!(owners(), (1, 1));
}
