# Checks the links and builds the site. On main it publishes the site, for which the repository's
# Pages source must be "GitHub Actions".
name: Documentation

on:
  push:
    branches: [main]
  pull_request:
    paths: ["**.md", "docs/**", "xtask/**", .github/workflows/docs.yml]
  workflow_dispatch:

permissions:
  contents: read

concurrency: docs-${{ github.ref }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo test --locked --package xtask --test docs
      - run: cargo xtask docs --source-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA"
      - uses: actions/upload-artifact@v7
        with:
          name: manual
          path: target/site
          if-no-files-found: error

  publish:
    if: github.ref == 'refs/heads/main'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with: { name: manual, path: site }
      # A deployment replaces the whole site, so each one must include them.
      - name: Add the apt repositories
        env:
          GH_TOKEN: ${{ github.token }}
        run: xtask/packaging/apt-site.sh site/apt
      - uses: actions/upload-pages-artifact@v5
        with:
          path: site
      - id: pages
        uses: actions/deploy-pages@v5
