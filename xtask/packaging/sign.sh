#!/bin/bash
# Signs the files of a release, and adds the index that makes their directory an apt repository.
#
#   sign.sh DIRECTORY <SECRET-KEY
#
# DIRECTORY comes from `cargo xtask release`. The key is an OpenPGP key without a passphrase. This is not part of xtask,
# so that no crate's build script runs on the machine that has the key.
set -euo pipefail

fail() {
    echo "error: $1" >&2
    exit 1
}

cd "${1:?usage: sign.sh DIRECTORY <SECRET-KEY}"
sha256sum shoal[-_]* | sort | diff - <(sort SHA256SUMS) >&2 || fail "the files do not match SHA256SUMS"

work=$(mktemp -d)
export GNUPGHOME=$work
trap 'gpgconf --kill gpg-agent; rm -rf "$work"' EXIT
gpg --batch --quiet --import || fail "standard input has no OpenPGP key"
key=$(gpg --list-secret-keys --with-colons | awk -F: '$1 == "sec" { print $5 }')
[[ $key =~ ^[0-9A-F]+$ ]] || fail "standard input must have exactly one secret key"

sign() {
    gpg --batch --yes --pinentry-mode error --local-user "$key" --digest-algo SHA512 --armor "$@"
}

# The index omits the debug symbols, since GitHub Pages limits a site to 1 GB. It has no expiry date, because nothing
# signs it again between releases.
mkdir "$work/apt"
cp shoal_*.deb "$work/apt"
(cd "$work/apt" && apt-ftparchive packages . | sed 's|^Filename: \./|Filename: |' >Packages)
apt-ftparchive -o APT::FTPArchive::Release::Origin=Shoal -o APT::FTPArchive::Release::Label=Shoal \
    release "$work/apt" | sign --output InRelease --clearsign
cp "$work/apt/Packages" .

rpmsign --define "__gpg $(command -v gpg)" --define "_gpg_name $key" --define "_gpg_digest_algo sha512" \
    --addsign ./*.rpm

# An RPM contains its signature, so its checksum has changed.
sha256sum shoal[-_]* >SHA256SUMS
sign --output SHA256SUMS.asc --detach-sign SHA256SUMS
gpg --export "$key" >shoal.gpg
gpg --export --armor "$key" >shoal.asc
gpgv --keyring ./shoal.gpg SHA256SUMS.asc SHA256SUMS
