//! Signatures, keys, certificates and encrypted layers.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    for (_, target) in dockless_trust::fuzz::TARGETS {
        target(bytes);
    }
});
