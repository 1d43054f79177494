//! The readers of tar archives.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    dockless_engines::fuzz::archive(bytes);
    dockless_layers::fuzz::layer_headers(bytes);
    dockless_legacy::formats::fuzz::archive(bytes);
});
