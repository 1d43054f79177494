//! Images that were imported into the engines of machines, and that no registry has.

use std::collections::BTreeSet;

use dockless_common::call::Call;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Reference, RepositoryName};
use dockless_registry::Error;

use crate::{Agent, Answer, copies};

impl Agent {
    /// Answers a read of a repository of `agent.imported`, for any client.
    pub(crate) async fn read_imported(
        &self,
        call: &mut Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
    ) -> Answer {
        let Some(tag) = copies::tag(endpoint) else { return copies::serve(call, endpoint, copy).await };
        let answers = self.registries.ask_agents(copy, &Reference::Tag(tag.clone()), None).await;
        let mut images = BTreeSet::from_iter(answers.into_iter().filter_map(|answer| answer.in_engine));
        images.extend(self.registries.in_engine(copy, &tag).await);
        match &Vec::from_iter(images)[..] {
            [] => Err(Error::ManifestUnknown.into()),
            [image] => copies::serve_digest(call, endpoint, copy, image).await,
            [one, other, ..] => Err(Error::Unavailable(format!(
                "machines have different images as {copy}:{tag}, {one} and {other}: import the right one under a new tag"
            ))
            .into()),
        }
    }
}
