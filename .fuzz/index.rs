//! Layers, and the indexes that other nodes send.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_index::fuzz::TARGETS {
        target(bytes);
    }
});
