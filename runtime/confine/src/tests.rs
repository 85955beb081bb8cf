use crate::*;
use libseccomp::{ScmpAction, ScmpArch, ScmpFilterContext};
use rustix::{
    fs::{AtFlags, CWD, Mode, OFlags, chmodat, openat},
    io::Errno,
    net::{AddressFamily, SocketType, socket},
    process::{chroot, getpid, test_kill_process},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    fs::{self, File},
    io::ErrorKind,
    os::{fd::AsFd, unix::fs::MetadataExt},
    process::Command,
    thread,
};

const ALL: [Profile; 6] = [PROXY, KEEPER, NET, UNPACKER, DECODER, DECOMPRESSOR];

/// Whether the call succeeds, for each of [`ALL`].
fn allowed(call: impl Fn() -> bool + Sync) -> [bool; 6] {
    assert!(call(), "it fails without a profile");
    ALL.map(|profile| profile.run(None, &call).unwrap())
}

#[test]
fn each_profile_allows_only_its_own_calls() {
    let opens = |family| allowed(|| socket(family, SocketType::DGRAM, None).is_ok());
    assert_eq!(opens(AddressFamily::INET), [true, true, true, false, false, false]);
    assert_eq!(opens(AddressFamily::NETLINK), [false, false, true, false, false, false]);
    assert_eq!(opens(AddressFamily::UNIX), [false; 6]);
    let programs = allowed(|| Command::new("/bin/true").status().is_ok_and(|end| end.success()));
    assert_eq!(programs, [false, false, false, false, false, true]);
    let threads = allowed(|| thread::Builder::new().spawn(|| ()).is_ok_and(|t| t.join().is_ok()));
    assert_eq!(threads, [true, false, true, false, false, true]);
    assert_eq!(
        allowed(|| File::open("/dev/null").is_ok()),
        [false, false, true, false, false, true]
    );
    assert_eq!(allowed(|| test_kill_process(getpid()).is_ok()), [false; 6]);
}

#[test]
fn the_keeper_may_enter_only_network_namespaces() {
    let no_namespace = tempfile::tempfile().unwrap();
    let enter = |kind| move_into_link_name_space(no_namespace.as_fd(), kind).unwrap_err();
    let kinds = [Some(LinkNameSpaceType::Network), Some(LinkNameSpaceType::Mount), None];
    let errors = KEEPER.run(None, || kinds.map(enter)).unwrap();
    assert_eq!(errors.map(|error| error == Errno::NOSYS), [false, true, true]);
}

#[test]
fn each_profile_can_be_translated_for_both_architectures() {
    for (profile, arch) in ALL.iter().flat_map(|p| [(p, ScmpArch::X8664), (p, ScmpArch::Aarch64)]) {
        let mut filter = ScmpFilterContext::new(ScmpAction::Errno(libc::ENOSYS)).unwrap();
        filter.remove_arch(ScmpArch::Native).unwrap().add_arch(arch).unwrap();
        profile.add_to(&mut filter).unwrap();
        filter.export_bpf(tempfile::tempfile().unwrap()).unwrap();
    }
}

#[test]
fn no_path_leads_out_of_a_threads_root() {
    let top = tempfile::tempdir().unwrap();
    let (inside, beside) = (top.path().join("inside"), top.path().join("beside"));
    fs::create_dir(&inside).unwrap();
    fs::write(&beside, "").unwrap();
    let root = File::open(&inside).unwrap();
    let work = || {
        let made = openat(&root, "../made", OFlags::CREATE, Mode::empty()).unwrap();
        let chmod = |path: &std::path::Path| chmodat(CWD, path, Mode::RUSR, AtFlags::empty());
        with_path_to(&made, chmod).unwrap().unwrap();
        [chmod(&beside), chmod("../beside".as_ref()), chroot("/"), chmod("made".as_ref())]
    };
    let results = UNPACKER.run(Some(root.as_fd()), work).unwrap();
    assert_eq!(results, [Err(Errno::NOENT), Err(Errno::NOENT), Err(Errno::NOSYS), Ok(())]);
    assert_eq!(fs::metadata(inside.join("made")).unwrap().mode() & 0o777, 0o400);
}

#[test]
fn landlock_leaves_only_the_named_files() {
    let [own, read, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let files = [&own, &read, &other].map(|directory| directory.path().join("file"));
    files.iter().for_each(|file| fs::write(file, "").unwrap());
    let missing = other.path().join("missing");
    let rules = [(own.path(), Access::Own), (read.path(), Access::Read), (&*missing, Access::Own)];
    let work = || {
        keep_files(&rules).unwrap()?;
        let results =
            files.each_ref().map(|file| [fs::read(file).err(), fs::write(file, "").err()]);
        Some(results.map(|both| both.map(|error| error.map(|error| error.kind()))))
    };
    let errors = thread::scope(|scope| scope.spawn(work).join().unwrap());
    let errors = errors.expect("the kernel has Landlock");
    assert!(has_landlock());
    let denied = Some(ErrorKind::PermissionDenied);
    assert_eq!(errors, [[None, None], [None, denied], [denied, denied]]);
}

#[test]
fn a_kernel_without_landlock_is_no_error() {
    let work = || {
        // Under this filter its calls fail as they do on such a kernel.
        let mut filter = ScmpFilterContext::new(ScmpAction::Allow).unwrap();
        let call = libseccomp::ScmpSyscall::from(libc::SYS_landlock_create_ruleset as i32);
        filter.add_rule(ScmpAction::Errno(libc::EOPNOTSUPP), call).unwrap();
        filter.load().unwrap();
        assert!(!has_landlock());
        keep_files(&[("/dev".as_ref(), Access::Read)])
    };
    assert!(thread::spawn(work).join().unwrap().unwrap().is_none());
}
