//! `dockless`: a container registry without a dock, in one binary.

mod allocator;
mod cli;
mod config;
mod encryption;
mod exit;
mod failure;
mod kubernetes;
mod node;
mod notify;
mod output;
mod processes;
mod telemetry;

fn main() {
    // Must be the first step, because all TLS connections use this provider. The only possible error is that one is
    // already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    exit::immediately(cli::run())
}
