name: Long tests
on:
  schedule: [{ cron: "17 2 * * *" }]
  workflow_dispatch:
permissions: { contents: read }
jobs:
  long:
    runs-on: ubuntu-24.04
    # The image pins the compiler. The tests start engines and make network namespaces.
    container: { image: "rust:1.95.0-bookworm", options: --privileged --init --volume /tmp }
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        # The area `kubernetes` needs cgroup v1, which these runners lack.
        area: [faults, planted, upgrades, docs, volumes, clients, engines, installs, platforms]
    steps:
      - uses: actions/checkout@v4
        # The upgrades build earlier commits.
        with: { fetch-depth: 0 }
      - uses: ./.github/actions/prepare
      - run: cargo xtask test --long ${{ matrix.area }}
  seeds:
    runs-on: ubuntu-24.04
    container: "rust:1.95.0-bookworm"
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix: { part: [0, 1, 2, 3] }
    steps:
      - uses: actions/checkout@v4
      - name: A quarter of 10,000 seeds that no earlier run has had
        run: |
          first=$((100000 + GITHUB_RUN_NUMBER * 10000 + ${{ matrix.part }} * 2500))
          DOCKLESS_SEEDS="$first..$((first + 2500))" cargo xtask test --long simulation
  fuzz:
    runs-on: ubuntu-24.04
    container: "rust:1.95.0-bookworm"
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target: [accounts, cluster, delta, index, legacy, ndn, pieces, s3, swarm, tar, tokens, trust]
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-fuzz
      - run: .fuzz/run ${{ matrix.target }} 1200
      - if: failure()
        uses: actions/upload-artifact@v4
        with: { name: "fuzz-${{ matrix.target }}", path: .fuzz/artifacts, include-hidden-files: true }
