//! Messages, state and the join token of a swarm.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_swarm::fuzz::TARGETS {
        target(bytes);
    }
});
