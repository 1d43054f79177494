//! Messages of the piece exchange.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_pieces::fuzz::TARGETS {
        target(bytes);
    }
});
