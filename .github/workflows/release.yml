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
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, directory: target/package }
          - { arch: arm64, directory: target/package/arm64 }
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # Packages are built on Debian 12, the oldest supported release.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # A tag can read the caches of main, but not those of other tags, so a trial on main fills this one.
      - uses: actions/cache@v5
        with:
          path: |
            /usr/local/cargo/registry
            ${{ matrix.directory }}/build
          key: release-1.100-${{ matrix.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          restore-keys: release-1.100-${{ matrix.arch }}-
      - run: cargo xtask package --arch ${{ matrix.arch }} --tarball
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: ${{ matrix.directory }}/shoal*
          if-no-files-found: error

  check-sources:
    strategy:
      fail-fast: false
      matrix:
        steps: ["version,advisories", install, macos, kernel]
    uses: ./.github/workflows/release-check.yml
    with:
      steps: ${{ matrix.steps }}

  check-packages:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        steps: ["version,packages", long, timing, mixed, nodes, demo, small, cluster]
    uses: ./.github/workflows/release-check.yml
    with:
      steps: ${{ matrix.steps }}
      packaged: true

  assets:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with: { name: amd64, path: target/package }
      - uses: actions/download-artifact@v7
        with: { name: arm64, path: target/package/arm64 }
      - run: cargo xtask release --only assets
      - uses: actions/upload-artifact@v7
        with:
          name: assets
          path: target/assets
          if-no-files-found: error

  # A job of its own, so that no build script or test runs with the key or the permission to write.
  publish:
    if: github.event_name == 'push'
    needs: [assets, check-sources, check-packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with: { name: assets, path: assets }
      - run: sudo apt-get update && sudo apt-get install --yes apt-utils rpm
      - name: Sign
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: printenv SIGNING_KEY | xtask/packaging/sign.sh assets
      # Signing changes the RPMs, so their provenance is recorded afterwards.
      - uses: actions/attest@v4
        with:
          subject-checksums: assets/SHA256SUMS
      - name: Write the notes
        run: xtask/packaging/release-notes.sh "${GITHUB_REF_NAME#v}" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME" >notes.md
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          IS_CANDIDATE: ${{ contains(github.ref_name, '-') }}
        run: >-
          gh release create "$GITHUB_REF_NAME" assets/* --verify-tag --prerelease="$IS_CANDIDATE"
          --title "Shoal ${GITHUB_REF_NAME#v}" --notes-file notes.md

  # The site has the apt repositories. A release that a workflow creates triggers no other workflow.
  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      actions: write
    steps:
      - env:
          GH_TOKEN: ${{ github.token }}
        run: gh workflow run docs.yml --repo "$GITHUB_REPOSITORY" --ref main
