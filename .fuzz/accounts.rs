//! The records and rows by which members share accounts and settings.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    dockless_access::fuzz::records(bytes);
    dockless_config::fuzz::rows(bytes);
});
