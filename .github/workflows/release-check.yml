# Runs some steps of `cargo xtask release` for release.yml, on a runner of their own.
name: Release check

on:
  workflow_call:
    inputs:
      steps:
        description: The value of --only
        type: string
        required: true
      packaged:
        description: Check the programs of the amd64 packages that this run has built
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    # A shared runner is not the quiet machine that these tests need.
    continue-on-error: ${{ inputs.steps == 'timing' }}
    container:
      image: rust:1.100-bookworm
      # ci.yml has the reasons for the options.
      options: --privileged --cgroupns host --volume /tmp --init
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/haskell
        - /usr/share/dotnet:/unused/dotnet
    env:
      STEPS: ${{ inputs.steps }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # A step that is given a program skips the build, and so would lack the packages that the build installs.
      - run: cargo xtask setup
      - name: Check the sources
        if: ${{ !inputs.packaged }}
        run: cargo xtask release --only "$STEPS"
      - if: inputs.packaged
        uses: actions/download-artifact@v7
        with:
          name: amd64
          path: target/built
      - name: Check the packaged programs
        if: inputs.packaged
        working-directory: target/built
        run: |
          dpkg-deb --extract shoal_*.deb dynamic
          tar --extract --file shoal_*.tar.xz --one-top-level=static
          cargo xtask release --only "$STEPS" --program dynamic/usr/bin/shoal --static-program static/usr/bin/shoal
