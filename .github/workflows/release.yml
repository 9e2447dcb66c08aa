# Builds the packages, the agent's image and chart, and the client alone, and attaches them to a draft of the tag's release.
name: release

on:
  push:
    tags: [v*]

permissions:
  contents: read

jobs:
  dist:
    strategy:
      matrix:
        target: [x86_64-unknown-linux-gnu, aarch64-unknown-linux-gnu]
    uses: ./.github/workflows/xtask.yml
    with:
      command: dist --target ${{ matrix.target }} --tag ${{ github.ref_name }}
      artifact: ${{ matrix.target }}

  client:
    strategy:
      matrix:
        include:
          # The oldest runners, since a program needs the C library that it was built with.
          - {runner: ubuntu-22.04, platform: linux-x86_64}
          - {runner: ubuntu-22.04-arm, platform: linux-aarch64}
          - {runner: macos-15-intel, platform: macos-x86_64}
          - {runner: macos-15, platform: macos-aarch64}
    runs-on: ${{ matrix.runner }}
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Without it, the client would lack the web UI.
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: arduino/setup-protoc@v3
        with:
          repo-token: ${{ github.token }}
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo build --locked --profile packaged --package warren-cli --no-default-features
      - run: tar -czf "warren-client-${GITHUB_REF_NAME#v}-$PLATFORM.tar.gz" LICENSE -C target/packaged warren
        env:
          PLATFORM: ${{ matrix.platform }}
      - uses: actions/upload-artifact@v5
        with:
          name: client-${{ matrix.platform }}
          path: warren-client-*.tar.gz
          if-no-files-found: error

  publish:
    needs: [dist, client]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          path: artifacts
      - run: sh deploy/packages/gather.sh artifacts release
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." release/*
        env:
          GH_TOKEN: ${{ github.token }}
