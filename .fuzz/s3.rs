//! Chunks, forms, headers and rules of object storage.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_s3::fuzz::TARGETS {
        target(bytes);
    }
});
