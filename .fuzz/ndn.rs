//! Packets and state machines of Named Data Networking.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_proto::ndn::fuzz::TARGETS {
        target(bytes);
    }
});
