//! Lists the records of a bucket.

use dockless_meta::ObjectEntry;
use s3s::S3Result;

use crate::error::{of_ledger, of_registry};
use crate::listing::{self, Page, Query};
use crate::name::OBJECT;
use crate::record::Summary;
use crate::store::{ObjectStore, Place};
use crate::version::Versioning;

impl ObjectStore {
    /// A page of the latest versions; with `deleted`, also of the markers of deleted objects.
    pub(crate) async fn page(&self, place: &Place, query: Query<'_>, deleted: bool) -> S3Result<Page> {
        self.gather(place).await?;
        let view = self.view()?;
        let may_have_markers = place.versioning != Versioning::Never && !deleted;
        let is_marker =
            |entry: &ObjectEntry| Summary::parse(&entry.summary).is_ok_and(|summary| summary.marker);
        listing::list(
            query,
            |entry| !may_have_markers || !is_marker(entry),
            |from, limit| {
                view.objects(&place.repository, OBJECT, query.prefix, from, limit).map_err(of_ledger)
            },
        )
    }

    /// The first records of a class.
    pub(crate) async fn entries(
        &self,
        place: &Place,
        class: &str,
        prefix: &str,
        from: &[u8],
        limit: usize,
    ) -> S3Result<Vec<ObjectEntry>> {
        self.gather(place).await?;
        self.view()?.objects(&place.repository, class, prefix, from, limit).map_err(of_ledger)
    }

    /// Other nodes of a swarm may have changed the bucket. They are asked once for each request.
    pub(crate) async fn gather(&self, place: &Place) -> S3Result<()> {
        let mut is_gathered = place.gathered.lock().await;
        if !*is_gathered {
            self.registry.contents().gather_objects(&place.repository).await.map_err(of_registry)?;
            *is_gathered = true;
        }
        Ok(())
    }
}
