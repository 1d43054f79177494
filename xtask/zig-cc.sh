#!/bin/sh
# The C compiler of `cargo xtask cross macos`. zig has other names for targets, and the code is never run.
for argument; do
    shift
    case $argument in
        --target=* | -O*) ;;
        *) set -- "$@" "$argument" ;;
    esac
done
exec "$ZIG" cc -target aarch64-macos -O0 -g0 -fno-sanitize=undefined "$@"
