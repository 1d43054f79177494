//! Documents and queries of older protocols.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    dockless_legacy::formats::fuzz::document(bytes);
    dockless_legacy::formats::fuzz::query(bytes);
});
