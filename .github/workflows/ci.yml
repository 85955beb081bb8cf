# Calls the commands that developers call: docs/contributing/README.md.
name: CI

on:
  push:
    branches: [main]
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
        # Each night the long tests run, those that need no root, the fuzzers, and the soak test with a new seed.
        command: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["cargo xtask test --long", "SHOAL_TEST_AS=nobody .ci/run", "SHOAL_TEST_AS=container .ci/run",
          "cargo xtask test --timing", "cargo xtask fuzz --for 10m", "cargo xtask soak --for 1h --seed $GITHUB_RUN_NUMBER"]'
          || '[".ci/run"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # Debian 12 is the oldest supported release.
      image: rust:1.100-bookworm
      # Tests make namespaces and cgroups, and load eBPF programs. Their overlay mounts in /tmp need a file system
      # that is no overlay itself, and their orphaned processes need a parent.
      options: --privileged --cgroupns host --volume /tmp --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Check
        run: ${{ matrix.command }}
