//! Login tokens, scopes, patterns and htpasswd files.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_access::fuzz::TARGETS {
        target(bytes);
    }
});
