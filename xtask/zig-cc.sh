#!/bin/sh
# The C compiler of `cargo xtask cross macos`. zig has other names for targets, and the code is never run.
for argument; do
    shift
    case $argument in
        --target=* | -march=* | -O*) ;;
        *) set -- "$@" "$argument" ;;
    esac
done
# For later versions, mimalloc includes a header that only the SDK has.
exec "$ZIG" cc -DMAC_OS_X_VERSION_MIN_REQUIRED=101400 -target aarch64-macos -mcpu=apple_m1 -O0 -g0 -fno-sanitize=undefined "$@"
