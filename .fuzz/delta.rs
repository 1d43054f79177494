//! The decoder of deltas, and the round trip of layers through tokens.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    dockless_delta::fuzz::window(bytes);
    dockless_delta::fuzz::layer(bytes);
});
