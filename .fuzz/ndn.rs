//! Packets and state machines of Named Data Networking.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_ndn::protocol::fuzz::TARGETS {
        target(bytes);
    }
});
