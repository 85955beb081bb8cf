//! Signs a release of empty packages with a throwaway key, and gives it to gpgv, rpm and apt.

use std::{
    env, fs,
    path::PathBuf,
    process::{self, Command, Output},
};

const UNSIGNED_RELEASE: &str = r#"
    trap 'gpgconf --kill gpg-agent' EXIT
    gpg --batch --passphrase '' --quick-generate-key Test rsa2048 sign never
    gpg --armor --export-secret-keys >key
    mkdir -p -m 755 assets tree/DEBIAN
    for arch in amd64 arm64; do
        printf '%s\n' 'Package: shoal' 'Version: 1.2.10' "Architecture: $arch" >tree/DEBIAN/control
        dpkg-deb --build tree assets
    done
    printf '%s\n' 'Name: shoal' 'Version: 1.2.10' 'Release: 1' 'Summary: none' 'License: none' \
        %description %files >spec
    rpmbuild -bb --nodeps spec
    cp rpmbuild/RPMS/*/*.rpm assets
    cd assets
    sha256sum shoal* >SHA256SUMS"#;

const SIGN: &str = r#""$SCRIPTS/sign.sh" assets <key"#;

/// Downloads both packages with an apt that has only this directory's settings and lists.
const APT: &str = r#"
    rm -rf apt
    mkdir -p apt/{etc/apt,var/lib/apt/lists/partial,var/cache/apt}
    echo "deb [signed-by=$HOME/assets/shoal.gpg] copy:$HOME/assets /" >apt/etc/apt/sources.list
    cd apt
    echo "Dir \"$PWD\"; APT::Architectures { amd64; arm64; }; APT::Sandbox::User root;" >config
    export APT_CONFIG=$PWD/config
    apt-get update
    apt-get download shoal:amd64 shoal:arm64"#;

/// Builds the site with a `gh` that lists the file `tags`, and has the same files for every tag.
const SITE: &str = r#"
    gh() {
        if [ "$1" = api ]; then cat tags; else mkdir -p "$5" && cp assets/* "$5" && echo "$3" >"$5/tag"; fi
    }
    export -f gh
    rm -rf site
    "$SCRIPTS/apt-site.sh" site"#;

struct Release {
    home: PathBuf,
}

impl Release {
    fn unsigned(name: &str) -> Self {
        let home = env::temp_dir().join(format!("shoal-signing-{name}-{}", process::id()));
        fs::create_dir(&home).expect("the temporary directory is writable");
        let release = Self { home };
        release.succeeds(UNSIGNED_RELEASE);
        release
    }

    fn run(&self, script: &str) -> Output {
        let mut bash = Command::new("bash");
        bash.args(["-ec", script]).current_dir(&self.home).env("LC_ALL", "C");
        bash.env("HOME", &self.home).env("GNUPGHOME", &self.home);
        bash.env("SCRIPTS", concat!(env!("CARGO_MANIFEST_DIR"), "/packaging"));
        bash.output().expect("bash is installed")
    }

    fn succeeds(&self, script: &str) -> String {
        let output = self.run(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn fails(&self, script: &str, cause: &str) {
        let output = self.run(script);
        let names_cause = String::from_utf8_lossy(&output.stderr).contains(cause);
        assert!(!output.status.success() && names_cause, "{script}: {output:?}");
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.home);
    }
}

#[test]
fn the_published_key_verifies_the_checksums_and_the_rpm() {
    let release = Release::unsigned("files");
    release.succeeds(SIGN);
    release.succeeds("cd assets; gpgv --keyring ./shoal.gpg SHA256SUMS.asc SHA256SUMS");
    assert_eq!(release.succeeds("cd assets; sha256sum --check SHA256SUMS").lines().count(), 3);
    release.succeeds("rpmkeys --dbpath ~/db --import assets/shoal.asc");
    let verdict = release.succeeds("rpmkeys --dbpath ~/db --checksig assets/*.rpm");
    assert!(verdict.contains("signatures OK"), "{verdict}");
}

#[test]
fn apt_accepts_the_repository_until_a_file_changes() {
    let release = Release::unsigned("apt");
    release.succeeds(SIGN);
    release.succeeds(APT);
    release.succeeds("sed -i s/debian-binary/debian-BINARY/ assets/*arm64.deb");
    release.fails(APT, "Hash Sum mismatch");
    release.succeeds("sed -i s/Shoal/Other/ assets/InRelease");
    release.fails(APT, "is not signed");
}

#[test]
fn nothing_is_signed_without_a_secret_key_or_with_an_unlisted_package() {
    let release = Release::unsigned("rejected");
    release.succeeds("gpg --no-autostart --export >public");
    release.fails(&SIGN.replace("<key", "</dev/null"), "no OpenPGP key");
    release.fails(&SIGN.replace("<key", "<public"), "exactly one secret key");
    release.succeeds("cp assets/*amd64.deb assets/shoal_9_amd64.deb");
    release.fails(SIGN, "do not match SHA256SUMS");
    assert!(!release.home.join("assets/InRelease").exists());
}

#[test]
fn the_site_gets_the_newest_release_of_each_series_or_fails() {
    let release = Release::unsigned("site");
    release.succeeds(SIGN);
    release.fails(SITE, "tags: No such file");
    release.succeeds("touch tags");
    release.succeeds(SITE);
    release.succeeds(r"printf '%s\n' v1.2.9 v1.1.0 v1.2.10 v1.3.0-rc.1 >tags");
    release.succeeds(SITE);
    assert_eq!(release.succeeds("cd site; grep . */tag"), "1.1/tag:v1.1.0\n1.2/tag:v1.2.10\n");
    release.succeeds("rm assets/*arm64.deb");
    release.fails(SITE, "could not be read");
}
