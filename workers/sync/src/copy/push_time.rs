//! The time that a copied tag gets, by which retention at the target sorts it.

use dockless_oci::{ImageManifest, Tag};
use dockless_registry::SourceError;
use futures_util::TryStreamExt as _;
use serde::Deserialize;

use super::{Copier, Plan, Route};

/// The annotation with the time at which an image was built.
const CREATED: &str = "org.opencontainers.image.created";

/// The largest configuration that is read.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// The year 2013, in milliseconds since 1970. Reproducible builds state earlier times, which tell nothing.
const BUILT_MS_MIN: u64 = 1_356_998_400_000;

#[derive(Deserialize)]
struct Config {
    created: String,
}

impl Copier {
    /// The push time of a tag, if the source reports it.
    pub(crate) async fn pushed_ms(
        &self,
        route: &Route,
        tag: &Tag,
        plan: &Plan,
    ) -> Result<Option<u64>, SourceError> {
        let pushed = self.source.ask(|source| source.pushed(&route.from, tag)).await?;
        // An image that has lost platforms has another digest.
        let is_same = |digest| !self.options.platforms.is_empty() || digest == plan.digest();
        Ok(pushed.as_ref().filter(|(digest, _)| is_same(digest)).map(|(_, pushed_ms)| *pushed_ms))
    }

    /// When an image says that it was built. The target must have its blobs.
    pub(crate) async fn built_ms(&self, route: &Route, plan: &Plan) -> Option<u64> {
        if let Some(annotated) = plan.parts[0].facts.annotations.get(CREATED).and_then(|text| parse(text)) {
            return Some(annotated);
        }
        let mut images = plan.parts.iter().filter(|part| part.facts.subject.is_none());
        let image =
            images.find_map(|part| serde_json::from_slice::<ImageManifest>(&part.manifest.bytes).ok())?;
        let config = Some(image.config).filter(|config| (1..=CONFIG_BYTES_MAX).contains(&config.size))?;
        let pieces =
            self.target.endpoint.read_blob(&route.to, &config.digest, 0..config.size).await.ok()??;
        let bytes = pieces.try_collect::<Vec<_>>().await.ok()?.concat();
        parse(&serde_json::from_slice::<Config>(&bytes).ok()?.created)
    }
}

fn parse(text: &str) -> Option<u64> {
    let time_ms = text.parse::<jiff::Timestamp>().ok()?.as_millisecond();
    u64::try_from(time_ms).ok().filter(|time_ms| *time_ms >= BUILT_MS_MIN)
}
