# Calls the commands that developers call: docs/contributing.md and docs/releases.md.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

# A new push to a pull request replaces the run of the one before.
concurrency:
  group: ${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

jobs:
  check:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        # Tags and runs by hand check a release, too. Each night the long tests run, and those that need no root.
        command: >-
          ${{ fromJSON((github.ref_type == 'tag' || github.event_name == 'workflow_dispatch')
          && '[".ci/run", "cargo xtask release"]'
          || github.event_name == 'schedule'
          && '["cargo xtask test --long", "SHOAL_TEST_AS=nobody .ci/run", "SHOAL_TEST_AS=container .ci/run"]'
          || '[".ci/run"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # Packages are built on Debian 12, the oldest supported release, which also offers Linux 6.1.
      image: rust:1.95-bookworm
      # Tests make namespaces and cgroups, and load eBPF programs. Their overlay mounts in /tmp need a file system
      # that is no overlay itself, and their orphaned processes need a parent.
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
      - name: Check
        run: ${{ matrix.command }}
      - name: Keep the packages
        if: matrix.command == 'cargo xtask release'
        uses: actions/upload-artifact@v4
        with:
          name: packages
          if-no-files-found: error
          path: |
            target/package/*.deb
            target/package/*.tar.xz
            target/package/*.cdx.json
            target/package/arm64/*.deb
            target/package/arm64/*.tar.xz
            target/package/arm64/*.cdx.json
