//! Messages, log entries and the join token of a cluster.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_cluster::fuzz::TARGETS {
        target(bytes);
    }
});
