name: Prepare
description: Prepares git, Rust and the disk for a job that runs in the Rust container

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
    # A runner promises only 14 GB. A job that needs more mounts the runner's largest SDKs below /unused.
    - if: runner.environment == 'github-hosted'
      shell: bash
      run: |
        rm -rf /unused/*/*
        df -h .
