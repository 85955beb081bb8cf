//! What the Debian package's `postrm` deletes. It runs in a mount namespace with an empty `/var/lib`,
//! and the programs by which it would change the host do nothing. No cluster is needed.

use shoal_tests::Outcome;
use std::process::Command;

const POSTRM: &str = include_str!("../../../xtask/packaging/debian/postrm");

/// What a purge says after these commands, and then all files that are left.
fn purged(before: &str) -> String {
    let script = format!(
        r#"mount -t tmpfs data /var/lib
        cd /var/lib
        mkdir -p shoal/images shoal/swarm shoal/volumes/db/_data shoal/extra mine
        touch shoal/images/layer shoal/swarm/node.json shoal/volumes/db/_data/rows mine/own
        {before}
        sh -c 'systemctl() {{ :; }}; groupdel() {{ :; }}; alias deb-systemd-helper=:
            eval "$0"' "$0" purge 2>&1
        find . -type f -printf '%f\n' | sort -u | xargs"#
    );
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "--propagation", "private", "sh", "-ec", &script, POSTRM]);
    Outcome::of(&mut shell).unwrap().ok().unwrap()
}

#[test]
fn a_purge_keeps_volumes_the_clusters_state_and_the_audit_log_and_says_so() {
    let said = purged("mkdir shoal/audit; touch shoal/audit/audit.log");
    assert!(said.contains("kept in /var/lib/shoal/audit"), "{said}");
    assert!(said.contains("kept in /var/lib/shoal/volumes"), "{said}");
    assert!(said.ends_with("\naudit.log node.json own rows"), "{said}");
}

#[test]
fn a_purge_deletes_nothing_while_anything_is_mounted_in_the_data() {
    for mount in [
        "mount --bind mine shoal/extra",
        "mount --bind shoal shoal",
        "mv shoal 'a disk'; ln -s 'a disk' shoal; mount --bind mine shoal/extra",
    ] {
        let said = purged(mount);
        assert!(said.contains("something is mounted"), "{mount}: {said}");
        assert!(said.ends_with("\nlayer node.json own rows"), "{mount}: {said}");
    }
}
