//! Keeps other people's projects away from the machine. The hosts' private roots do most of that;
//! these rules cover `/proc` and `/sys`, which the hosts share with the machine.

use crate::{
    model::{Model, Mount, MountKind},
    stand_in,
};
use anyhow::ensure;
use shoal_tests::Outcome;
use std::{
    env,
    path::{Component, Path},
    process::Command,
};

/// Everything below these belongs to the system.
const SYSTEM_TREES: &str = "/bin /dev /lib /lib64 /proc /run /sbin /sys /usr /var/run";
/// The other paths that `private-root.sh` creates. Projects may keep data below them.
const SYSTEM_PATHS: &str = "/etc/group /etc/hosts /etc/localtime /etc/machine-id /etc/os-release \
    /etc/passwd /etc/resolv.conf /etc/timezone /home/user /media /mnt /opt /root /srv /tmp \
    /var/lib/docker /var/log /var/tmp";

/// Whether a mount holds the project's data. Other mounts are never listed, written or removed.
pub(crate) fn is_data(mount: &Mount) -> bool {
    match mount.kind {
        MountKind::Volume => true,
        MountKind::Other => false,
        MountKind::Bind => {
            let source = &mount.source;
            !SYSTEM_TREES.split(' ').any(|tree| source.starts_with(tree))
                && !SYSTEM_PATHS.split(' ').any(|path| Path::new(path).starts_with(source))
                && !env::temp_dir().starts_with(source)
        }
    }
}

/// Rejects a project with a symbolic link that leads out of it, or with a special file.
pub(crate) fn check_files(root: &Path) -> anyhow::Result<()> {
    let find =
        |tests: &str| Outcome::of(Command::new("find").arg(root).args(tests.split(' ')))?.ok();
    let special = find("( -type b,c,p,s -o -lname /* ) -print -quit")?;
    ensure!(special.is_empty(), "{special} is a special file or an absolute link");
    for target in find("-type l -exec realpath -m {} +")?.lines() {
        ensure!(Path::new(target).starts_with(root), "a symbolic link leads out, to {target}");
    }
    Ok(())
}

/// Rejects a project that could run its own code, or create something outside the hosts.
pub(crate) fn check(model: &Model) -> anyhow::Result<()> {
    for volume in model.volumes.values() {
        let device = volume.driver_opts.get("device").filter(|device| *device != "tmpfs");
        ensure!(device.is_none(), "the volume {} mounts a device or a share", volume.name);
    }
    let files = model.resources().filter_map(|resource| resource.file.as_ref());
    let devices = model.services.values().flat_map(|one| &one.devices).map(|one| &one.source);
    for source in model.binds().map(|bind| &bind.source).chain(files).chain(devices) {
        let leads_out = has_parent_step(source)
            || source.parent().is_some_and(|parent| parent.starts_with("/proc"))
            || source.starts_with("/sys") && !source.exists();
        ensure!(!leads_out, "{} could be a path of the machine", source.display());
    }
    for (name, service) in &model.services {
        ensure!(service.provider.is_none() && service.models.is_none(), "{name} runs a plugin");
        let mounts = model.mounts(service);
        let mut targets = service.given_files();
        targets.extend(mounts.iter().map(|mount| mount.target.clone()));
        targets.extend(service.tmpfs_targets());
        targets.push(service.working_dir.clone());
        for target in &targets {
            let covers = has_parent_step(target) || target.starts_with(stand_in::DIRECTORY);
            ensure!(!covers, "{name} could replace the stand-in at {}", target.display());
            for outer in &mounts {
                let Ok(rest) = target.strip_prefix(&outer.target) else { continue };
                let point = outer.source.join(rest);
                let is_shared = point.starts_with("/proc") || point.starts_with("/sys");
                ensure!(!is_shared || point.exists(), "{name} would create {}", point.display());
            }
        }
    }
    Ok(())
}

fn has_parent_step(path: &Path) -> bool {
    path.components().any(|step| step == Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn bind(source: &str, target: &str) -> Value {
        json!({ "type": "bind", "source": source, "target": target })
    }

    #[test]
    fn system_paths_are_not_data() {
        let holds_data = |source| is_data(&from_value(bind(source, "/x")).unwrap());
        for source in ["/", "/etc/", "/var/lib", "/var/run/docker.sock", "/sys/fs", "/tmp"] {
            assert!(!holds_data(source), "{source}");
        }
        assert!(["/etc/app", "/mnt/data", "/library"].into_iter().all(holds_data));
    }

    #[test]
    fn mounts_that_leave_a_host_or_cover_the_stand_in_are_rejected() {
        let accepts = |volumes: &[Value]| {
            let model = json!({ "services": { "app": { "volumes": volumes } } });
            check(&from_value(model).unwrap()).is_ok()
        };
        assert!(accepts(&[bind("/", "/host"), bind("/proc", "/host/proc"), bind("/sys", "/s")]));
        assert!(!accepts(&[bind("/proc/self/root", "/x")]));
        assert!(!accepts(&[bind("/mnt/../sys", "/x")]));
        assert!(!accepts(&[bind("/sys/missing", "/x")]));
        assert!(!accepts(&[bind("/", "/host"), bind("/mnt/a", "/host/sys/missing")]));
        assert!(!accepts(&[bind("/mnt/a", stand_in::DIRECTORY)]));
    }

    #[test]
    fn only_links_within_the_project_are_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("missing", root.join("inner")).unwrap();
        check_files(&root).unwrap();
        std::os::unix::fs::symlink("..", root.join("outer")).unwrap();
        check_files(&root).unwrap_err();
    }
}
