//! Runs the kernel-dependent tests, or the demo, on a Debian kernel in a virtual machine without
//! KVM. The kernel is not installed. All files are below `target/vm`.

pub(crate) mod cluster;
pub(crate) mod host;
mod kernel;

use crate::{
    architecture::Architecture,
    docker, object,
    packages::{self, Lists, Package},
    process, setup,
    test_programs::{Build, Scope, TestProgram},
    workspace,
};
use anyhow::{Context as _, bail};
use kernel::Kernel;
use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Environment variables with the paths of the eBPF objects, for the tests.
const OBJECTS: [(&str, &str); 5] = [
    ("SHOAL_BPF_OBJECT", "shoal"),
    ("SHOAL_XDP_OBJECT", "xdp"),
    ("SHOAL_WORKERS_OBJECT", "workers"),
    ("SHOAL_NAMES_OBJECT", "names"),
    ("SHOAL_LANE_OBJECT", "lane"),
];

/// Directories of crates with tests that depend on the kernel.
const CRATES: [&str; 4] =
    ["ebpf/packet-tests", "dataplane/lb", "dataplane/links", "runtime/images"];
/// The program with the tests of the kernel's WireGuard, which kernels of test machines often lack.
const WIREGUARD: &str = "dataplane/overlay: overlay (test)";
/// Their module. The program's other tests do not run here.
const WIREGUARD_TESTS: &str = "kernel::";
/// Programs of the host that the tests and the demo call.
const PROGRAMS: [&str; 12] = [
    "bash", "sh", "busybox", "ip", "tc", "mount", "unshare", "nsenter", "tcpdump", "modprobe",
    "readlink", "tar",
];
/// Kernel modules that are needed to mount the root file system.
const ROOT_MODULES: [&str; 3] = ["virtio_pci", "virtio_blk", "ext4"];
/// Prefix of the virtual machine's last line, followed by the number of failures.
const END: &str = "VM-END ";
/// Size of the disk image. The file is sparse.
const DISK: &str = "4G";
const MEMORY: &str = "3G";
const TWO_PROCESSORS: [&str; 4] = ["-accel", "tcg,thread=multi", "-smp", "2"];
/// After this time a virtual machine counts as hung, and is ended.
const LIMIT: &str = "2h";

/// tcpdump drops its privileges and needs its own user.
const PASSWD: &str = "root:x:0:0::/root:/bin/bash\ntcpdump:x:100:100::/:/bin/false\n";

/// The first process of the virtual machine. It runs `/job`.
const INIT: &str = "#!/bin/bash
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
mkdir -p /var/lib /dev/pts /dev/shm; mount -t devpts pts /dev/pts; mount -t tmpfs shm /dev/shm
mv /tmp /packed; mkdir /tmp; mount -t tmpfs tmp /tmp
for entry in $(ls -A /packed); do ln -s /packed/$entry /tmp; done # the sources may be there
mount -t tmpfs run /run; mount -t cgroup2 none /sys/fs/cgroup
ln -sf /proc/self/fd /dev/fd
ip link set lo up
ulimit -n 65536
modprobe tun; modprobe overlay; modprobe wireguard
echo \"Linux $(uname -r)\"
failed=0
. /job
echo \"VM-END $failed\"
sync; echo o > /proc/sysrq-trigger; sleep 60
";

/// How the demo runs.
#[derive(Clone, Copy)]
pub(crate) struct Demo<'a> {
    /// What carries its packets between nodes.
    pub(crate) engine: &'a str,
    /// The nodes' program, if it is not that of this build.
    pub(crate) program: Option<&'a Path>,
}

/// Runs the tests or the demo on the newest Debian kernel of a version. `filter` selects tests by a
/// part of their name.
pub(crate) fn run(
    version: &str,
    demo: Option<Demo<'_>>,
    filter: Option<&str>,
) -> anyhow::Result<()> {
    if std::env::consts::ARCH != "x86_64" {
        bail!("the virtual machine needs an x86-64 host");
    }
    prepare(Architecture::Amd64)?;
    if demo.is_some() {
        setup::build(setup::Purpose::Demo, false)?;
    } else {
        setup::run(setup::Purpose::Demo)?;
        object::provide()?;
    }
    let directory = workspace::root().join("target/vm").join(version);
    let kernel =
        Kernel::fetch(version, Architecture::Amd64, &Lists::of(Architecture::Amd64)?, &directory)?;
    let root = Root::make(&kernel, &directory.join("root"))?;
    let job = match demo {
        Some(demo) => root.demo(demo)?,
        None => root.tests(filter)?,
    };
    fs::write(root.path.join("job"), job)?;
    let disk = directory.join("disk");
    if disk.exists() {
        fs::remove_file(&disk)?;
    }
    let mut mkfs = Command::new("/usr/sbin/mkfs.ext4");
    process::run(
        mkfs.args(["-q", "-E", "root_owner=0:0", "-d"]).arg(&root.path).arg(&disk).arg(DISK),
    )?;
    let busybox = process::find("busybox").context("there is no busybox")?;
    let initrd = initrd(&kernel, &busybox, &directory)?;
    boot(&kernel, &TWO_PROCESSORS, MEMORY, &initrd, &disk)
}

fn prepare(architecture: Architecture) -> anyhow::Result<()> {
    let qemu = match architecture {
        Architecture::Amd64 => "qemu-system-x86",
        Architecture::Arm64 => "qemu-system-arm",
    };
    packages::install(&[
        Package::new(qemu, "the virtual machine"),
        Package::new("e2fsprogs", "makes its disk"),
        Package::new("kmod", "loads modules in it"),
        Package::new("cpio", "packs its first file system"),
        Package::new("util-linux", "namespaces for the demo's nodes"),
    ])
}

/// The virtual machine's root file system. It has some of the host's programs and their libraries
/// at the same paths. All other commands are links to busybox.
struct Root {
    path: PathBuf,
}

impl Root {
    fn make(kernel: &Kernel, path: &Path) -> anyhow::Result<Self> {
        if path.exists() {
            fs::remove_dir_all(path)?;
        }
        for directory in ["bin", "dev", "etc", "proc", "root", "run", "sys", "tmp"] {
            fs::create_dir_all(path.join(directory))?;
        }
        fs::create_dir(path.join("var"))?;
        // Programs look for named network namespaces in /var/run.
        symlink("/run", path.join("var/run"))?;
        let root = Self { path: path.to_owned() };
        kernel.copy_modules(path)?;
        for program in PROGRAMS {
            let here =
                ["/bin", "/sbin", "/usr/bin", "/usr/sbin"].map(|d| Path::new(d).join(program));
            let found = here.iter().find(|p| p.is_file());
            root.copy(found.with_context(|| format!("there is no {program} on this machine"))?)?;
        }
        for name in process::output(Command::new("busybox").arg("--list"))?.lines() {
            let places = ["bin", "sbin", "usr/bin", "usr/sbin"].map(|d| path.join(d).join(name));
            if !places.iter().any(|place| place.exists()) {
                symlink("/bin/busybox", &places[0])?;
            }
        }
        fs::write(path.join("etc/passwd"), PASSWD)?;
        fs::write(path.join("etc/group"), "root:x:0:\ntcpdump:x:100:\n")?;
        fs::write(path.join("etc/hosts"), "127.0.0.1 localhost\n::1 localhost\n")?;
        // Nodes mount their own file over it.
        fs::write(path.join("etc/resolv.conf"), "")?;
        fs::write(path.join("init"), INIT)?;
        process::run(Command::new("chmod").arg("755").arg(path.join("init")))?;
        Ok(root)
    }

    /// Copies a program and its libraries to the same paths.
    fn copy(&self, program: &Path) -> anyhow::Result<()> {
        // ldd fails for a statically linked program.
        let listing = Command::new("ldd").arg(program).output()?;
        let text = String::from_utf8_lossy(&listing.stdout).into_owned();
        let libraries = text.split_whitespace().filter(|word| word.starts_with('/')).map(Path::new);
        for file in libraries.chain([program]) {
            let to = self.path.join(file.strip_prefix("/").context("not an absolute path")?);
            if !to.exists() {
                fs::create_dir_all(to.parent().context("a file is in a directory")?)?;
                fs::copy(file, &to).with_context(|| format!("cannot copy {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// Copies the test programs and returns the script that runs them.
    fn tests(&self, filter: Option<&str>) -> anyhow::Result<String> {
        // Builds all tests, like `cargo xtask test`. A part of them would be compiled again with
        // other features.
        let mut programs = Build::PLAIN.run(Scope::Quick)?.programs;
        programs.retain(|program| {
            let of_crate = |directory| program.directory == workspace::root().join(directory);
            program.name == WIREGUARD || CRATES.iter().any(of_crate)
        });
        let mut job = "export RUST_BACKTRACE=1\n".to_owned();
        for (variable, name) in OBJECTS {
            let object = object::built(name);
            self.copy(&object)?;
            job += &format!("export {variable}={}\n", object.display());
        }
        for program @ TestProgram { name, executable, directory, .. } in &programs {
            let mut selection = filter.unwrap_or_default().to_owned();
            if name == WIREGUARD {
                let mut tests = Vec::from_iter(program.matching(filter));
                tests.retain(|test| test.starts_with(WIREGUARD_TESTS));
                if tests.is_empty() {
                    continue;
                }
                selection = format!("--exact {}", tests.join(" "));
            }
            self.copy(executable)?;
            fs::create_dir_all(self.path.join(directory.strip_prefix("/")?))?;
            job += &format!(
                "echo; echo '── {name}'\n(cd {} && {} {selection}) || failed=$((failed + 1))\n",
                directory.display(),
                executable.display(),
            );
        }
        Ok(job)
    }

    /// Copies Shoal's programs and the docker client. Returns the script that runs the demo.
    fn demo(&self, Demo { engine, program }: Demo<'_>) -> anyhow::Result<String> {
        let target = workspace::target().join("debug");
        let program = program.map_or_else(|| target.join("shoal"), Path::to_owned);
        self.copy(&program)?;
        for name in ["shoal-demo", "shoal-guardian", "shoal-load"] {
            self.copy(&target.join(name))?;
        }
        let docker = docker::client()?;
        self.copy(&docker)?;
        let demo = target.join("shoal-demo");
        let (docker, program) = (docker.display(), program.display());
        let environment = format!(
            "SHOAL_DOCKER={docker} SHOAL_PROGRAM='{program}' SHOAL_OVERLAY_ENGINE={engine}"
        );
        Ok(format!("{environment} {} || failed=1\n", demo.display()))
    }
}

/// Packs the initrd, which loads the disk's modules and switches to the root file system. The modules
/// are those of `root` in the directory.
fn initrd(kernel: &Kernel, busybox: &Path, directory: &Path) -> anyhow::Result<PathBuf> {
    let root = directory.join("initrd.root");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    for name in ["bin", "dev", "mnt"] {
        fs::create_dir_all(root.join(name))?;
    }
    fs::copy(busybox, root.join("bin/busybox"))?;
    let mut init =
        "#!/bin/busybox sh\nexport PATH=/bin\nbusybox mount -t devtmpfs dev /dev\n".to_owned();
    let mut seen = BTreeSet::new();
    for module in ROOT_MODULES {
        // modprobe prints one line for each file, dependencies first. Lines about built-in modules
        // look different.
        let mut modprobe = Command::new("/usr/sbin/modprobe");
        modprobe.args(["--show-depends", "--set-version", &kernel.release, "-d"]);
        for line in process::output(modprobe.arg(directory.join("root")).arg(module))?.lines() {
            let Some(file) = line.strip_prefix("insmod ").map(|path| Path::new(path.trim())) else {
                continue;
            };
            let name = file.file_name().context("a module has a name")?.to_string_lossy();
            if seen.insert(name.clone().into_owned()) {
                fs::copy(file, root.join(&*name))?;
                init += &format!("busybox insmod /{name}\n");
            }
        }
    }
    init += "busybox mount -t ext4 /dev/vda /mnt && exec busybox switch_root /mnt /init\n";
    fs::write(root.join("init"), init)?;
    process::run(Command::new("chmod").arg("755").arg(root.join("init")))?;
    let packed = directory.join("initrd");
    pack(&root, &packed)?;
    Ok(packed)
}

/// Packs a directory as an initrd.
fn pack(root: &Path, packed: &Path) -> anyhow::Result<()> {
    let pack = "find . | cpio -o -H newc --quiet -R 0:0 > \"$1\"";
    process::run(Command::new("sh").current_dir(root).args(["-c", pack, "sh"]).arg(packed))
}

/// Runs the virtual machine, prints its output, and reads the result from the last line.
fn boot(
    kernel: &Kernel,
    processors: &[&str],
    memory: &str,
    initrd: &Path,
    disk: &Path,
) -> anyhow::Result<()> {
    let (board, console): (&[&str], _) = match kernel.architecture {
        Architecture::Amd64 => (&["-cpu", "max"], "ttyS0"),
        // The processor of a Raspberry Pi 4.
        Architecture::Arm64 => (&["-machine", "virt", "-cpu", "cortex-a72"], "ttyAMA0"),
    };
    let mut qemu = Command::new("timeout");
    qemu.args(["--foreground", LIMIT, &format!("qemu-system-{}", kernel.architecture.machine())])
        .args(board)
        .args(processors)
        .args(["-m", memory])
        .args(["-display", "none", "-monitor", "none", "-serial", "stdio", "-nic", "none"])
        .args([
            "-no-reboot",
            "-append",
            &format!("console={console} quiet panic=-1 mitigations=off"),
        ])
        .arg("-kernel")
        .arg(kernel.image())
        .arg("-initrd")
        .arg(initrd)
        .arg("-drive")
        .arg(format!("file={},format=raw,if=virtio,cache=unsafe", disk.display()));
    println!("Booting Linux {} without KVM: slow.", kernel.release);
    let mut machine =
        qemu.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot start qemu")?;
    let mut failed = None;
    for line in BufReader::new(machine.stdout.take().expect("it is piped")).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).trim_end().to_owned();
        match line.strip_prefix(END) {
            Some(end) => failed = end.parse::<u32>().ok(),
            None => println!("{line}"),
        }
    }
    let status = machine.wait()?;
    match failed {
        Some(0) => Ok(()),
        Some(n) => bail!("{n} failed on Linux {}", kernel.release),
        None => bail!("the virtual machine ended without a result ({status}): see above"),
    }
}
