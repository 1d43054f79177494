name: Change
on:
  pull_request:
  push: { branches: [main] }
permissions: { contents: read }
concurrency: { group: "change-${{ github.ref }}", cancel-in-progress: true }
jobs:
  ci:
    runs-on: ubuntu-24.04
    # The image pins the compiler. The tests start engines and make network namespaces.
    container: { image: "rust:1.95.0-bookworm", options: --privileged --init --volume /tmp }
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix: { half: [code, clients] }
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - uses: actions/cache@v4
        with:
          path: /var/cache/dockless-ci
          key: rust-1.95.0-${{ matrix.half }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'tests/clients/go.sum', 'tests/clients/*/package.json', 'xtask/src/test/*.rs') }}
          restore-keys: rust-1.95.0-${{ matrix.half }}-
      - run: .ci/run ${{ matrix.half }}
      - name: Keep only the dependencies and clients in the cache
        run: cargo clean --workspace --target-dir /var/cache/dockless-ci/target
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95.0
      - run: cargo xtask test
      - run: cargo build --locked
      - run: tests/send-without-engine.sh target/debug/dockless
