//! Reads a list page by page, so that a command holds only one page.

use dockless_config::failure::Failure;
use dockless_rest::accounts::{Organisations, PublicRepositories, Tokens, Users};
use dockless_rest::bin::BinPage;
use dockless_rest::declaration::NoBody;
use dockless_rest::nodes::SwarmRepositories;
use dockless_rest::operations::{Request, Typed};
use dockless_rest::repositories::{Repositories, Tags};
use dockless_rest::running::Running;
use dockless_rest::scans::Vulnerable;
use dockless_rest::volumes::Snapshots;

use super::{AdminClient, Decoded, Received};

/// The number of items in a page.
pub(crate) const PAGE_ITEMS: usize = 1000;

/// A response that is one page of a list.
pub(crate) trait Paged {
    /// The `after` of the next page.
    fn next(&self) -> Option<&str>;
}

macro_rules! paged {
    ($($page:ty),*) => {$(
        impl Paged for $page {
            fn next(&self) -> Option<&str> {
                self.next.as_deref()
            }
        }
    )*};
}

paged!(
    BinPage,
    Organisations,
    PublicRepositories,
    Repositories,
    Running,
    Snapshots,
    SwarmRepositories,
    Tags,
    Tokens,
    Users,
    Vulnerable
);

impl<T: Paged> Paged for Received<T> {
    fn next(&self) -> Option<&str> {
        T::next(self)
    }
}

/// The pages of a list that have not been read yet.
pub(crate) struct Pages<O> {
    request: Request<O>,
    /// `None` after the last page.
    after: Option<String>,
}

impl<O: Typed<Body = NoBody>> Pages<O> {
    pub(crate) fn of(request: Request<O>) -> Self {
        Self { request, after: Some(String::new()) }
    }

    pub(crate) async fn next(&mut self, client: &mut AdminClient) -> Result<Option<O::Answer>, Failure>
    where
        O::Answer: Paged,
    {
        self.next_as(client).await
    }

    /// Like [`Pages::next`], for a list that is left out if the node has none, or if this user may not see it.
    pub(crate) async fn next_optional(
        &mut self,
        client: &mut AdminClient,
    ) -> Result<Option<O::Answer>, Failure>
    where
        O::Answer: Paged,
    {
        if self.after.as_deref() != Some("") {
            return self.next(client).await;
        }
        let page = client.ask_optional(self.request.with("after", "")).await?;
        self.after = page.as_ref().and_then(Paged::next).map(str::to_owned);
        Ok(page)
    }

    /// Like [`Pages::next`], also for a page as it was [`Received`].
    pub(crate) async fn next_as<T: Decoded<O::Answer> + Paged>(
        &mut self,
        client: &mut AdminClient,
    ) -> Result<Option<T>, Failure> {
        let Some(after) = self.after.take() else { return Ok(None) };
        let page: T = client.ask(self.request.with("after", after)).await?;
        self.after = page.next().map(str::to_owned);
        Ok(Some(page))
    }
}
