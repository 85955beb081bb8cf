# An advisory can appear without any change here, so this also runs each day: docs/contributing/releases.md.
name: Advisories

on:
  schedule:
    - cron: "43 5 * * *"
  push:
    branches: [main]
    paths: ["**/Cargo.lock", deny.toml]
  pull_request:
    paths: ["**/Cargo.lock", deny.toml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask advisories
