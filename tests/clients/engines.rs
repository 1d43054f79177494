//! Images of container engines, pulled through the real binary. Checks the guarantees of `docs/reference/sources.md`
//! with real engines, without any other registry.

mod agents;
mod changes;
mod clients;
mod containerd;
mod containerd_store;
mod copies;
mod debian;
mod failures;
mod large;
pub(crate) mod machine;
mod names;
mod podman;
mod relay;
mod requests;
mod running;
mod saves;
mod terms;
