#!/bin/bash
# Downloads the apt repositories that sign.sh made from GitHub's releases, for the documentation site.
#
#   apt-site.sh DIRECTORY
#
# Each series, such as 0.6, gets its own repository with its newest release. With a single repository, `apt upgrade`
# could skip a series, which a cluster does not support. Any failure stops the script, because publishing an incomplete
# site would take a repository away from its users.
set -euo pipefail

directory=${1:?usage: apt-site.sh DIRECTORY}
signed='.[] | select((.draft or .prerelease | not) and any(.assets[]; .name == "InRelease")) | .tag_name'
tags=$(gh api --paginate 'repos/{owner}/{repo}/releases' --jq "$signed" | sort --version-sort --reverse)

previous=
for tag in $tags; do
    [[ $tag =~ ^v([0-9]+\.[0-9]+)\.[0-9]+$ ]] || continue
    series=${BASH_REMATCH[1]}
    [[ $series != "$previous" ]] || continue
    previous=$series
    echo "Series $series serves $tag."
    gh release download "$tag" --dir "$directory/$series" \
        --pattern 'shoal_*.deb' --pattern Packages --pattern InRelease --pattern 'shoal.*'
    (
        cd "$directory/$series"
        gpgv --keyring ./shoal.gpg --output - InRelease |
            awk '$3 == "Packages" && length($1) == 64 { print $1 "  " $3 }' | sha256sum --check --strict
        awk '$1 == "Filename:" { file = $2 } $1 == "SHA256:" { print $2 "  " file }' Packages | sha256sum --check --strict
    )
done
