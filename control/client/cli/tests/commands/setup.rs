//! `init` and `upgrade` with bad input. The real host scripts run on scripted hosts.
use crate::fixture::{SHOAL, text};
use shoal_api::testserver::run;
use std::{
    env, fs,
    io::{Read, Write},
    os::unix::fs::symlink,
    path::PathBuf,
    process::{Command, Stdio},
};
use tempfile::TempDir;

const SCRIPTED_HOSTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../setup/testdata/scripted-hosts.sh");
const PACKAGE: &str = "shoal_0.5.0_amd64.deb";
/// A program whose daemon never responds, so that a command stops after the installation.
const PROGRAM: &str = "#!/bin/sh\n[ $1 = --version ] && echo shoal 0.5.0\n";
const INIT: &str = "init --package . ssh://root@a ssh://admin@b";

struct Hosts(TempDir);

impl Hosts {
    fn new() -> Hosts {
        let hosts = Hosts(tempfile::tempdir().unwrap());
        let created = Command::new(SCRIPTED_HOSTS).arg(hosts.0.path()).args(["a", "b"]).status();
        assert!(created.unwrap().success());
        hosts.write(PACKAGE, PROGRAM);
        hosts.write("a/ip.sh", "echo 2: eth0 inet 192.0.2.1/24");
        hosts.write("b/ip.sh", "echo 2: eth0 inet 192.0.2.2/24");
        hosts
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn write(&self, file: &str, content: &str) {
        fs::create_dir_all(self.path(file).parent().unwrap()).unwrap();
        fs::write(self.path(file), content).unwrap();
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    fn command(&self, program: &str) -> Command {
        let path = format!("{}:{}", self.path("client").display(), env::var("PATH").unwrap());
        let mut command = Command::new(program);
        command.current_dir(self.0.path()).env("PATH", path).env("DOCKER_CONFIG", self.0.path());
        command.env("SHOAL_HOST", "unix:///nonexistent.sock");
        command
    }

    /// Runs a command on a terminal, types one password at each prompt, and returns the screen.
    fn type_passwords(&self, line: &str, passwords: &[&str]) -> String {
        let mut command = self.command("script");
        command.env("SHELL", "/bin/sh").arg("-qec").arg(format!("'{SHOAL}' {line}"));
        command.arg("/dev/null").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut keyboard = child.stdin.take().unwrap();
        let mut output = child.stdout.take().unwrap();
        let mut passwords = passwords.iter().copied();
        let mut screen = String::new();
        let mut byte = [0_u8];
        while output.read_exact(&mut byte).is_ok() {
            screen.push(char::from(byte[0]));
            if screen.ends_with("sudo password for") {
                writeln!(keyboard, "{}", passwords.next().unwrap_or_default()).unwrap();
            }
        }
        child.wait().unwrap();
        screen
    }

    /// Runs a command that must fail with all these words in its output.
    #[track_caller]
    fn fails(&self, line: &str, expected: &[&str]) {
        let mut command = self.command(SHOAL);
        command.args(line.split(' '));
        let output = run(command, b"").unwrap();
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(!output.status.success(), "{line}: {printed}");
        for words in expected {
            assert!(printed.contains(words), "{line}: no {words:?} in {printed}");
        }
    }

    /// The same for a command that must not write to any host.
    #[track_caller]
    fn rejects(&self, line: &str, expected: &[&str]) {
        self.fails(line, expected);
        assert!(!self.path("a/var").exists() && !self.path("b/var").exists());
    }
}

#[test]
fn a_failed_login_names_the_host_and_the_fix() {
    let hosts = Hosts::new();
    for [message, fix] in [
        ["ssh: connect to host b port 22: No route to host", "Check the address"],
        ["REMOTE HOST IDENTIFICATION HAS CHANGED!\nHost key verification failed.", "ssh-keygen -R"],
        ["Host key verification failed.", "the host key is unknown"],
        ["admin@b: Permission denied (publickey).", "ssh-copy-id"],
    ] {
        hosts.write("b/ssh.sh", &format!("echo '{message}' >&2; exit 255"));
        hosts.rejects(INIT, &["ssh://admin@b: ", fix, "No host was changed"]);
    }
}

#[test]
fn a_cloud_image_that_rejects_root_is_quoted() {
    let hosts = Hosts::new();
    let words = r#"Please login as the user "debian" rather than the user "root"."#;
    hosts.write("a/ssh.sh", &format!("echo Permanently added a >&2; echo '{words}'; exit 142"));
    hosts.rejects(INIT, &["ssh://root@a: ", words, "ssh://USER@HOST"]);
    hosts.write("a/ssh.sh", "echo Welcome");
    hosts.write("a/password", "word");
    hosts.rejects("init --package . ssh://admin@a", &["NOPASSWD"]);
}

#[test]
fn one_unsuitable_host_keeps_all_hosts_unchanged() {
    for [program, script, words] in [
        ["sudo", "echo 'sudo: a password is required' >&2; exit 1", "NOPASSWD"],
        ["sudo", "echo 'sh: 1: exec: sudo: not found' >&2; exit 127", "install sudo"],
        ["uname", "[ $1 != -r ] || { echo 4.19.0; exit; }", "kernel \"4.19.0\" is too old"],
        ["df", "echo; echo /dev/vda 9000 0 2048; exit", "/usr has 2 MiB free"],
        ["dpkg", "echo arm64; exit", ".deb or .tar.xz for arm64"],
        ["dpkg", "echo armhf; exit", "Use 64-bit Linux"],
        ["ssh", "rm -rf \"$root/run\"", "systemd is not running"],
        ["ufw", "echo 'Status: active'", "ufw allow 2377/tcp && ufw allow 51820/udp"],
        ["timeout", "exit 124", "cannot reach ssh://root@a at 192.0.2.1:2377"],
    ] {
        let hosts = Hosts::new();
        hosts.write(&format!("b/{program}.sh"), script);
        hosts.rejects(INIT, &["ssh://admin@b: ", words, "No host was changed"]);
        assert!(!hosts.read("b/calls").contains("ufw allow"));
    }
}

#[test]
fn invalid_arguments_change_nothing() {
    let hosts = Hosts::new();
    for [line, words] in [
        ["init a", "expected ssh://"],
        ["init ssh://root@a ssh://admin@a", "the same host as ssh://root@a"],
        ["init --managers 3 ssh://a ssh://b", "between 1 and"],
        ["init --advertise-addr 192.0.2.1 ssh://a ssh://b", "specify an interface"],
        ["init --advertise-addr $(x) ssh://a", "interface \"$(x)\" has no address"],
        ["init --package nowhere ssh://a", "cannot read \"nowhere\""],
        ["init --package tools ssh://a", "no package at \"tools\""],
        ["init --timeout 0s ssh://a", "must be positive"],
        ["init --open-firewall", "required arguments"],
        ["node add ssh://a", "Select a working manager with -H"],
        ["upgrade ssh://a", "ssh://a: this host is not in a cluster"],
    ] {
        hosts.rejects(line, &[words]);
    }
}

#[test]
fn a_host_that_hangs_times_out() {
    let hosts = Hosts::new();
    hosts.write("a/ssh.sh", "while read -r _; do :; done; exit");
    hosts.rejects("init --timeout 100ms ssh://a", &["ssh://a: timed out", "--timeout"]);
}

#[test]
fn the_firewall_is_opened_on_request() {
    let hosts = Hosts::new();
    hosts.write("b/ufw.sh", "echo 'Status: active'");
    hosts.fails(&format!("{INIT} --open-firewall --data-path-port 7000"), &["opened 7000/udp"]);
    assert!(hosts.read("b/calls").contains("ufw allow 2377/tcp"));
    assert!(!hosts.read("a/calls").contains("ufw allow"));
}

#[test]
fn a_failed_installation_leaves_no_program_and_can_be_repeated() {
    let on_upload = |action: &str| format!("case $3 in *upload*) {action};; esac");
    let lost = on_upload("head -c 5 | \"$@\"; echo Broken pipe >&2; exit 255");
    let damaged = on_upload("sed s/0/1/ | \"$@\"; exit");
    let full = on_upload("echo No space left on device >&2; exit 1");
    for [file, script, words] in [
        ["a/ssh.sh", lost.as_str(), "lost the connection"],
        ["a/ssh.sh", damaged.as_str(), "wrong checksum"],
        ["a/ssh.sh", full.as_str(), "No space left"],
        ["a/apt-get.sh", "echo unmet dependencies; exit 100", "unmet dependencies"],
        ["a/systemctl.sh", "[ $1 != restart ] || exit 1", "installation was removed"],
    ] {
        let hosts = Hosts::new();
        hosts.write(file, script);
        hosts.fails("init --package . ssh://a", &[words, "run the same command again"]);
        assert!(!hosts.path("a/usr/bin/shoal").exists(), "{words}");
        hosts.write(file, "");
        hosts.fails("init --package . ssh://a", &["installed Shoal 0.5.0", "not responding"]);
        assert_eq!(hosts.read(&format!("a/var/cache/shoal/packages/{PACKAGE}")), PROGRAM);
    }
}

#[test]
fn a_fresh_host_gets_its_package_lists_first_and_missing_programs_are_named() {
    let hosts = Hosts::new();
    for program in ["cloud-init", "runc"] {
        symlink(SCRIPTED_HOSTS, hosts.path("a/usr/bin").join(program)).unwrap();
    }
    hosts.write("a/apt-get.sh", "rm \"$root/apt-get.sh\"; echo E: Could not get lock; exit 100");
    let missing = "install buildah (for builds), restic (for backups)";
    hosts.fails("init --package . ssh://a", &["installed Shoal", missing]);
    let calls = hosts.read("a/calls");
    let (_, after_wait) = calls.split_once("cloud-init status --wait").unwrap();
    let verbs =
        after_wait.lines().filter_map(|call| call.strip_prefix("apt-get ")?.split(' ').next());
    assert_eq!(Vec::from_iter(verbs), ["update", "update", "install"]);
}

#[test]
fn a_tarball_keeps_edited_settings() {
    let hosts = Hosts::new();
    hosts.write("tree/usr/bin/shoal", PROGRAM);
    hosts.write("tree/etc/shoal/daemon.json", "default");
    hosts.write("tree/etc/shoal/other", "default");
    hosts.write("a/etc/shoal/daemon.json", "edited");
    let mut tar = Command::new("tar");
    tar.args(["-cJf", "shoal_0.6.0_amd64.tar.xz", "--mode=755", "-C", "tree", "."]);
    assert!(tar.current_dir(hosts.0.path()).status().unwrap().success());
    // The file's name also claims a version that its program does not have.
    hosts.fails("init --package . ssh://a", &["is version \"0.5.0\" after the installation"]);
    assert_eq!(hosts.read("a/etc/shoal/daemon.json"), "edited");
    assert_eq!(hosts.read("a/etc/shoal/other"), "default");
    assert!(hosts.read("a/calls").contains("groupadd --system docker"));
}

#[test]
fn a_sudo_password_is_reused_until_a_host_rejects_it_and_is_never_shown() {
    let first = "hunter2 '$(x)";
    for typed in [vec![first], vec!["hunter2 typo", first, "hunter2 other"]] {
        let hosts = Hosts::new();
        hosts.write("a/password", first);
        hosts.write("b/password", typed.last().unwrap());
        // sudo does not prompt for this upload, so the password must not be sent.
        hosts.write("b/ssh.sh", "case $3 in *upload*) rm \"$root/password\";; esac");
        let line = "init --package . ssh://admin@a ssh://admin@b";
        hosts.rejects(line, &["ssh://admin@a: sudo needs a password"]);
        let screen = hosts.type_passwords(line, &typed);
        assert!(screen.contains("admin@a (will also be tried on ssh://admin@b)"), "{screen}");
        assert_eq!(screen.matches("sudo password for").count(), typed.len(), "{screen}");
        assert_eq!(screen.matches("installed Shoal 0.5.0").count(), 2, "{screen}");
        for log in [screen, hosts.read("a/calls"), hosts.read("b/calls")] {
            assert!(!log.contains("hunter2"), "{log}");
        }
    }
}

#[test]
fn ambiguous_addresses_and_hostnames_are_reported_before_any_change() {
    let hosts = Hosts::new();
    hosts.write("a/ip.sh", "echo 2: eth0 inet 192.0.2.1/24; echo 3: eth1 inet 10.0.0.1/24");
    // The second host has the first one's name, but another identity.
    hosts.write("b/uname.sh", "[ $1 != -n ] || { echo a; exit; }");
    hosts.write("b/readlink.sh", "echo other");
    symlink(SCRIPTED_HOSTS, hosts.path("b/usr/bin/readlink")).unwrap();
    hosts.rejects(INIT, &["192.0.2.1 on eth0, 10.0.0.1 on eth1", "also named \"a\""]);
}

#[test]
fn the_previous_version_is_restored_if_the_new_daemon_does_not_start() {
    let hosts = Hosts::new();
    hosts.fails("init --package . ssh://a", &["installed Shoal 0.5.0"]);
    hosts.write("new/shoal_0.6.0_amd64.deb", &PROGRAM.replace("0.5.0", "0.6.0"));
    hosts.write("a/systemctl.sh", "[ $1 != restart ] || shoal --version | grep -q 0.5.0 || exit 1");
    // This makes `init` install over the old version, as `upgrade` does in a cluster.
    hosts.write("a/var/cache/shoal/unfinished", "");
    hosts.fails("init --package new ssh://a", &["Restored shoal 0.5.0"]);
    assert_eq!(hosts.read("a/usr/bin/shoal"), PROGRAM);
}
