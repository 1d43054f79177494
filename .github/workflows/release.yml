name: Release
on:
  push: { tags: ["v*"] }
permissions: { contents: read }
jobs:
  build:
    runs-on: ubuntu-24.04
    # The image pins the compiler. The tests start engines and make network namespaces.
    container: { image: "rust:1.95.0-bookworm", options: --privileged --init --volume /tmp }
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - name: Check that the tag is the version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid --package dockless | sed 's/.*[#@]//')"
      - name: Install the compilers for arm64
        run: |
          rustup target add aarch64-unknown-linux-gnu
          apt-get update && apt-get install --yes gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - run: cargo xtask release --architecture=amd64 --architecture=arm64
      - name: Install what was built
        run: |
          mv "target/dockless-${GITHUB_REF_NAME#v}" target/shipped
          DOCKLESS_IMAGE="$PWD/target/shipped/dockless-image.tar" \
            DOCKLESS_PACKAGE="$(ls "$PWD"/target/shipped/*_amd64.deb)" cargo xtask test --long installs
      - uses: actions/upload-artifact@v4
        with: { name: release, path: target/shipped }
  # The frameworks for certificates and proxies are only in Apple's SDK, so zig cannot link this binary.
  macos:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95.0
      - run: cargo build --locked --profile dist --package dockless
      - run: tests/send-without-engine.sh target/dist/dockless
      - run: cp target/dist/dockless dockless-macos-arm64
      - uses: actions/upload-artifact@v4
        with: { name: macos, path: dockless-macos-arm64 }
  publish:
    needs: [build, macos]
    runs-on: ubuntu-24.04
    # Only this job can sign, and it runs no code of the project or its dependencies.
    permissions: { contents: write, id-token: write }
    steps:
      - uses: actions/download-artifact@v4
        with: { name: release }
      - uses: actions/download-artifact@v4
        with: { name: macos }
      - run: sha256sum dockless-macos-arm64 >> SHA256SUMS
      - uses: sigstore/cosign-installer@v3
      - run: cosign sign-blob --yes --bundle SHA256SUMS.bundle SHA256SUMS
      - name: Make a draft with the changelog of this version
        env: { GH_TOKEN: "${{ github.token }}" }
        run: |
          awk '/^## / { sections++; next } sections == 1' CHANGELOG.md > "$RUNNER_TEMP/notes.md"
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --notes-file "$RUNNER_TEMP/notes.md" ./*
