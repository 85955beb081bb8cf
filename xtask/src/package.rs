//! `cargo xtask package`: a Debian package, a package with the program's symbols, a tarball with
//! the same files and a static program, and a bill of materials.
//!
//! The result depends only on the sources, on the compiler and on Debian's tools: paths of this
//! machine are replaced, and all files have the time of the last commit.

mod inventory;
mod program;

use crate::{
    docker, earlier,
    packages::{self, Package},
    process, workspace,
};
use anyhow::{Context as _, ensure};
use inventory::Inventory;
use program::Linking;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Largest program to publish, in bytes without symbols.
const MAX_PROGRAM: u64 = 60_000_000;

/// Files in `xtask/packaging/`, and where they are installed.
const FILES: [(&str, &str); 6] = [
    ("apparmor.profile", "etc/apparmor.d/shoal"),
    ("daemon.json", "etc/shoal/daemon.json"),
    ("shoal-containers.service", "usr/lib/systemd/system/shoal-containers.service"),
    // Of several files that match an interface, systemd-networkd uses the first by name.
    ("shoal.network", "usr/lib/systemd/network/05-shoal.network"),
    ("shoal.service", "usr/lib/systemd/system/shoal.service"),
    ("sysctl.conf", "usr/lib/sysctl.d/60-shoal.conf"),
];

/// Shells, and where their completions are installed.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/shoal"),
    ("fish", "usr/share/fish/vendor_completions.d/shoal.fish"),
    ("zsh", "usr/share/zsh/vendor-completions/_shoal"),
];

const MAN_PAGES: &str = "usr/share/man/man1";
const DOCUMENTATION: &str = "usr/share/doc/shoal";

/// Scripts in `xtask/packaging/debian/`.
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// Debian releases in which the package is checked.
const RELEASES: [&str; 2] = ["bookworm", "trixie"];

/// Programs that are packed instead of newly built ones.
#[derive(clap::Args)]
pub(crate) struct Given {
    /// Pack this program instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Pack this one into the tarball [default: that of --program]
    #[arg(long, value_name = "FILE", requires = "program")]
    static_program: Option<PathBuf>,
}

/// Makes everything below `target/package`.
pub(crate) fn run(given: &Given) -> anyhow::Result<Packer> {
    packages::install(&[
        Package::new("dpkg-dev", "finds the libraries that the package depends on"),
        Package::new("xz-utils", "compresses the packages"),
    ])?;
    let packer = Packer::new()?;
    let inventory = Inventory::read()?;
    write(&packer.directory.join("shoal.cdx.json"), &inventory.bill()?)?;
    let fill = |tree: &Path, given: Option<&PathBuf>, linking: Linking| {
        let program = match given {
            Some(program) => program.clone(),
            None => program::build(&packer.directory, linking)?,
        };
        let size = program::strip(&program, tree)?;
        println!("The program has {} MB without symbols.", size / 1_000_000);
        ensure!(
            given.is_some() || size <= MAX_PROGRAM,
            "that is more than {} MB: find out what has grown",
            MAX_PROGRAM / 1_000_000
        );
        lay_out(tree, &inventory)?;
        Ok(program)
    };
    let (tree, symbols) = (packer.empty("tree")?, packer.empty("symbols")?);
    program::keep_symbols(&fill(&tree, given.program.as_ref(), Linking::Dynamic)?, &symbols)?;
    println!("{}", packer.pack(&tree, &packer.version, "xz")?.display());
    println!("{}", packer.pack_symbols(&symbols)?.display());
    let tree = packer.empty("static-tree")?;
    fill(&tree, given.static_program.as_ref().or(given.program.as_ref()), Linking::Static)?;
    let licences = tree.join(DOCUMENTATION).join("licences-of-libraries");
    write(&licences, &program::licences_of_static_libraries()?)?;
    println!("{}", packer.pack_tarball(&tree)?.display());
    Ok(packer)
}

/// Puts all other files into the tree. The program makes its completions and manual pages.
fn lay_out(tree: &Path, inventory: &Inventory) -> anyhow::Result<()> {
    let program = tree.join("usr/bin/shoal");
    for (file, to) in FILES {
        write(&tree.join(to), &fs::read_to_string(source(file))?)?;
    }
    for (shell, to) in COMPLETIONS {
        let script = process::output(Command::new(&program).args(["completion", shell]))?;
        write(&tree.join(to), &script)?;
    }
    let pages = tree.join(MAN_PAGES);
    process::run(Command::new(&program).arg("man-pages").arg(&pages))?;
    let documentation = tree.join(DOCUMENTATION);
    let licence = fs::read_to_string(workspace::root().join("LICENSE"))?;
    write(&documentation.join("copyright"), &licence)?;
    let licences = documentation.join("licences-of-crates");
    write(&licences, &inventory.licences()?)?;
    let mut gzip = Command::new("gzip");
    process::run(gzip.args(["--best", "--no-name", "--recursive"]).arg(pages).arg(licences))
}

/// Returns a file in `xtask/packaging/`.
fn source(name: &str) -> PathBuf {
    workspace::root().join("xtask/packaging").join(name)
}

fn write(path: &Path, content: &str) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().context("a file is in a directory")?)?;
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}

/// Makes packages for this machine's architecture.
pub(crate) struct Packer {
    directory: PathBuf,
    version: String,
    architecture: String,
    /// Time of all files, in seconds since 1970.
    time: String,
}

impl Packer {
    fn new() -> anyhow::Result<Self> {
        let mut commit = Command::new("git");
        commit.current_dir(workspace::root()).args(["log", "-1", "--format=%ct"]);
        let architecture = process::output(Command::new("dpkg").arg("--print-architecture"))?;
        Ok(Self {
            directory: workspace::root().join("target/package"),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            architecture: architecture.trim().to_owned(),
            // The variable's meaning is defined at reproducible-builds.org.
            time: match env::var("SOURCE_DATE_EPOCH") {
                Ok(time) => time,
                Err(_) => process::output(&mut commit)?.trim().to_owned(),
            },
        })
    }

    /// Returns an empty directory.
    fn empty(&self, name: &str) -> anyhow::Result<PathBuf> {
        let directory = self.directory.join(name);
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        Ok(directory)
    }

    fn tarball(&self) -> PathBuf {
        self.directory.join(format!("shoal_{}_{}.tar.xz", self.version, self.architecture))
    }

    /// Packs the files for hosts without dpkg. It contains no directories, so that unpacking it at
    /// `/` does not change any.
    fn pack_tarball(&self, tree: &Path) -> anyhow::Result<PathBuf> {
        let tarball = self.tarball();
        set_modes(tree)?;
        let mut tar = Command::new("tar");
        tar.current_dir(tree)
            .args(["--create", "--use-compress-program", "xz --threads=1"])
            .args([
                "--owner=0",
                "--group=0",
                "--numeric-owner",
                "--mtime",
                &format!("@{}", self.time),
            ])
            .arg("--file")
            .arg(&tarball)
            .args(relative_files(tree)?);
        process::run(&mut tar)?;
        Ok(tarball)
    }

    /// Packs a tree as version `version` of the package.
    fn pack(&self, tree: &Path, version: &str, compression: &str) -> anyhow::Result<PathBuf> {
        for script in SCRIPTS {
            let script_in_tree = tree.join("DEBIAN").join(script);
            write(&script_in_tree, &fs::read_to_string(source("debian").join(script))?)?;
            process::run(Command::new("chmod").arg("+x").arg(script_in_tree))?;
        }
        let settings = FILES.iter().map(|(_, to)| to).filter(|to| to.starts_with("etc/"));
        let settings: String = settings.map(|to| format!("/{to}\n")).collect();
        write(&tree.join("DEBIAN/conffiles"), &settings)?;
        let fields = fs::read_to_string(source("debian/control"))?;
        let fields = fields.replace("${libraries}", &self.libraries(tree)?);
        self.make("shoal", version, &fields, tree, compression)
    }

    fn pack_symbols(&self, tree: &Path) -> anyhow::Result<PathBuf> {
        let fields = format!(
            "Depends: shoal (= {})\nSection: debug\nPriority: optional\n\
             Description: debug symbols for shoal\n",
            self.version
        );
        self.make("shoal-dbgsym", &self.version, &fields, tree, "xz")
    }

    fn make(
        &self,
        name: &str,
        version: &str,
        fields: &str,
        tree: &Path,
        compression: &str,
    ) -> anyhow::Result<PathBuf> {
        let files = relative_files(tree)?;
        let mut bytes = 0;
        for file in &files {
            bytes += tree.join(file).metadata()?.len();
        }
        let architecture = &self.architecture;
        let control = format!(
            "Package: {name}\nVersion: {version}\nArchitecture: {architecture}\n\
             Maintainer: Shoal maintainers <maintainers@shoal.invalid>\n\
             Installed-Size: {}\n{fields}",
            bytes.div_ceil(1024)
        );
        write(&tree.join("DEBIAN/control"), &control)?;
        // `dpkg --verify` reads them.
        let sums = process::output(Command::new("md5sum").current_dir(tree).args(&files))?;
        write(&tree.join("DEBIAN/md5sums"), &sums)?;
        set_modes(tree)?;
        let package = self.directory.join(format!("{name}_{version}_{architecture}.deb"));
        let mut dpkg = Command::new("dpkg-deb");
        dpkg.env("SOURCE_DATE_EPOCH", &self.time)
            .args(["--root-owner-group", &format!("-Z{compression}"), "--build"])
            .arg(tree)
            .arg(&package);
        process::run(&mut dpkg)?;
        Ok(package)
    }

    /// Returns the packages of the libraries that the program needs, with their lowest versions.
    fn libraries(&self, tree: &Path) -> anyhow::Result<String> {
        // dpkg-shlibdeps works only in a source package.
        const CONTROL: &str = "Source: shoal\n\nPackage: shoal\nArchitecture: any\n";
        let directory = self.empty("libraries")?;
        write(&directory.join("debian/control"), CONTROL)?;
        let mut dependencies = Command::new("dpkg-shlibdeps");
        dependencies.current_dir(directory).arg("-O").arg(tree.join("usr/bin/shoal"));
        let found = process::output(&mut dependencies)?;
        let found = found.trim().strip_prefix("shlibs:Depends=");
        Ok(found.context("dpkg-shlibdeps found no library")?.to_owned())
    }

    /// Installs the package that was made in bare Debian roots, upgrades it from `earlier`, and
    /// removes it. Then installs the tarball. `earlier` is a commit, a program or a package. Without
    /// it the same files are first packed as an older version.
    pub(crate) fn check(&self, earlier: Option<&str>) -> anyhow::Result<()> {
        packages::install(&[
            Package::new("mmdebstrap", "makes bare Debian roots"),
            Package::new("busybox-static", "the image of the first service is made of it"),
            Package::new("iproute2", "connects the host with an outside client"),
        ])?;
        let package = format!("shoal_{}_{}.deb", self.version, self.architecture);
        let earlier = match earlier {
            Some(given) => earlier::program(given)?,
            None => self.pack(&self.directory.join("tree"), "0.0.0", "none")?,
        };
        let docker = docker::client()?;
        for release in RELEASES {
            let root = self.directory.join(release).with_extension("tar");
            if !root.exists() {
                println!("Making a bare Debian root ({release}): some minutes.");
                let incomplete = root.with_extension("incomplete");
                let mut make = process::as_root(Path::new("/usr/bin/mmdebstrap"), &[])?;
                make.args(["--quiet", "--variant=minbase", "--format=tar"])
                    .arg("--include=systemd-sysv,ca-certificates")
                    .arg(release)
                    .arg(&incomplete);
                process::run(&mut make)?;
                fs::rename(incomplete, &root)?;
            }
            let mut check = process::as_root(Path::new("/bin/bash"), &[])?;
            check.arg(source("check.sh")).arg(root).arg(&earlier);
            check.arg(self.directory.join(&package)).arg(self.tarball());
            process::run(check.arg(&docker))?;
        }
        Ok(())
    }
}

/// Returns the files of a tree that are installed, sorted.
fn relative_files(tree: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    workspace::collect(tree, &mut files)?;
    files.sort();
    let relative = files.iter().filter_map(|file| file.strip_prefix(tree).ok());
    Ok(relative.filter(|file| !file.starts_with("DEBIAN")).map(Path::to_owned).collect())
}

/// Makes the modes independent of this user's umask.
fn set_modes(tree: &Path) -> anyhow::Result<()> {
    process::run(Command::new("chmod").args(["--recursive", "u=rwX,go=rX"]).arg(tree))
}
