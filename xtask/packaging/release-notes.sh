#!/bin/bash
# release-notes.sh VERSION URL: prints that version's section of the changelog, and how to install the release.
# The changelog's relative links become links below URL, the address of the sources.
set -euo pipefail
here=$(dirname "$0")
# A pre-release has the section of the release that follows it.
version=${1%%-*}
changes=$(awk -v version="$version" '/^## / { is_wanted = $2 == version; next } is_wanted' "$here/../../CHANGELOG.md")
if [ -z "$changes" ]; then
    echo "CHANGELOG.md has no section for $version" >&2
    exit 1
fi
printf '%s\n\n### Install\n\n' "${changes//](docs\//]($2/docs/}"
cat "$here/release-notes.md"
