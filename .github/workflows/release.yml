# A tag is checked and published. A run by hand is a trial that only keeps the files: docs/contributing/releases.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # Packages are built on Debian 12, the oldest supported release. ci.yml has the reasons for the options.
      image: rust:1.95-bookworm
      options: --privileged --cgroupns host --volume /tmp --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - name: Prepare git and Rust
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - run: cargo xtask release
      - uses: actions/upload-artifact@v4
        with:
          name: assets
          path: target/assets
          if-no-files-found: error

  # A job of its own, so that no build script or test runs with the permission to write.
  publish:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: assets
          path: assets
      - run: sha256sum --check --strict SHA256SUMS
        working-directory: assets
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          IS_CANDIDATE: ${{ contains(github.ref_name, '-') }}
        run: >-
          gh release create "$GITHUB_REF_NAME" assets/* --verify-tag --prerelease="$IS_CANDIDATE"
          --title "Shoal ${GITHUB_REF_NAME#v}" --notes-file xtask/packaging/release-notes.md
