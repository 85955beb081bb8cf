//! Runs `configure-host` on a directory that stands in for a host, and checks that no installer bypasses it.

use super::{packaging, read, write};
use crate::{packages, process, workspace};
use std::{
    env, fs,
    os::unix::fs::{MetadataExt as _, symlink},
    path::PathBuf,
    process::Command,
    thread,
    time::Duration,
};

const SCRIPT: &str = "usr/lib/shoal/configure-host";
const OWN_FILE: &str = "usr/lib/systemd/network/05-shoal.network";
const NETPLAN_FILE: &str = "run/systemd/network/10-netplan-eth0.network";
const NETWORKD: &str = "systemd-networkd.service";

/// Runs the script `$0` with stand-ins for systemd's programs.
const WITH_STAND_INS: &str = r#"
    systemctl() {
        if [ "$1" = show ]; then echo "$STARTED"; return; fi
        case " $ACTIVE " in *" $3 "*) ;; *) return 3 ;; esac
    }
    networkctl() { echo networkctl "$@"; }
    . "$0""#;

struct Host {
    root: PathBuf,
    /// When systemd-networkd started, as systemctl prints it.
    started: String,
}

impl Host {
    /// Starts systemd-networkd with netplan's file, and then unpacks the package.
    fn new(name: &str) -> Host {
        let root = env::temp_dir().join(format!("shoal-installer-{name}-{}", std::process::id()));
        packages::empty(&root).unwrap();
        write(&root.join(NETPLAN_FILE), "").unwrap();
        let file = root.join(NETPLAN_FILE).metadata().unwrap();
        let started = format!("@{}.{:09}", file.ctime(), file.ctime_nsec());
        // File times advance only with the kernel's tick, and a test cannot set a change time.
        thread::sleep(Duration::from_millis(20));
        write(&root.join(OWN_FILE), "").unwrap();
        write(&root.join(SCRIPT), &read(&packaging().join("configure-host")).unwrap()).unwrap();
        symlink("/bin/true", root.join("usr/lib/systemd/systemd-sysctl")).unwrap();
        Host { root, started }
    }

    fn reloads_networkd(self, active_units: &[&str]) -> bool {
        let mut script = Command::new("sh");
        script.args(["-c", WITH_STAND_INS]).arg(self.root.join(SCRIPT));
        script.env("STARTED", &self.started).env("ACTIVE", active_units.join(" "));
        let printed = process::output(&mut script).unwrap();
        fs::remove_dir_all(&self.root).unwrap();
        printed.contains("networkctl reload")
    }
}

#[test]
fn a_first_installation_reloads_networkd_only_if_no_other_file_has_changed() {
    assert!(Host::new("unchanged").reloads_networkd(&[NETWORKD]));

    let rewritten = Host::new("rewritten");
    write(&rewritten.root.join(NETPLAN_FILE), "again").unwrap();
    assert!(!rewritten.reloads_networkd(&[NETWORKD]));

    let deleted = Host::new("deleted");
    fs::remove_file(deleted.root.join(NETPLAN_FILE)).unwrap();
    assert!(!deleted.reloads_networkd(&[NETWORKD]));

    let unknown = Host { started: String::new(), ..Host::new("unknown") };
    assert!(!unknown.reloads_networkd(&[NETWORKD]));
    assert!(!Host::new("stopped").reloads_networkd(&[]));
}

#[test]
fn an_upgrade_does_not_reload_networkd() {
    assert!(!Host::new("upgrade").reloads_networkd(&[NETWORKD, "shoal.service"]));
}

#[test]
fn installers_leave_the_hosts_network_to_one_script() {
    for (installer, installs) in [
        ("xtask/packaging/debian/postinst", true),
        ("xtask/packaging/debian/prerm", false),
        ("xtask/packaging/debian/postrm", false),
        ("xtask/packaging/shoal.spec", true),
        ("control/client/setup/src/remote/install.sh", true),
    ] {
        let text = read(&workspace::root().join(installer)).unwrap();
        assert_eq!(text.contains(SCRIPT), installs, "{installer}");
        for program in ["networkctl", "networkd", "netplan", "nmcli", "udevadm", "sysctl"] {
            assert!(!text.contains(program), "{installer} names {program}");
        }
    }
}
