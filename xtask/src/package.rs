//! `cargo xtask package`: a Debian package, a package with the program's symbols, a bill of
//! materials, and on request a tarball and an RPM with the same files and a static program.
//!
//! The result depends only on the sources, on the compiler and on Debian's tools: paths of this
//! machine are replaced, and all files have the time of the last commit.

mod check;
mod cross;
#[cfg(test)]
mod installer_tests;
mod inventory;
mod program;
pub(crate) mod rpm;
mod version;

use crate::{
    architecture::Architecture,
    earlier::Earlier,
    packages::{self, Package},
    process, workspace,
};
use anyhow::{Context as _, ensure};
pub(crate) use check::{debian_root, make_earlier_for_trial};
use inventory::Inventory;
use program::Linking;
use std::{
    env, fs,
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};
pub(crate) use version::is_build_of;

/// The file that operators edit.
const SETTINGS: &str = "etc/shoal/daemon.json";

/// Files in `xtask/packaging/`, and where they are installed.
const FILES: [(&str, &str); 14] = [
    ("apparmor.profile", "etc/apparmor.d/shoal"),
    ("configure-host", "usr/lib/shoal/configure-host"),
    ("daemon.json", SETTINGS),
    ("docker-alias", "usr/lib/systemd/system-generators/shoal-docker-alias"),
    ("firewalls/etc/fail2ban/action.d/shoal.conf", "etc/fail2ban/action.d/shoal.conf"),
    ("firewalls/etc/ufw/applications.d/shoal", "etc/ufw/applications.d/shoal"),
    ("firewalls/usr/lib/firewalld/services/shoal.xml", "usr/lib/firewalld/services/shoal.xml"),
    ("firewalls/usr/lib/firewalld/zones/shoal.xml", "usr/lib/firewalld/zones/shoal.xml"),
    ("needrestart.conf", "etc/needrestart/conf.d/shoal.conf"),
    ("shoal-containers.service", "usr/lib/systemd/system/shoal-containers.service"),
    // Of several files that match an interface, systemd-networkd uses the first by name.
    ("shoal.network", "usr/lib/systemd/network/05-shoal.network"),
    ("shoal.service", "usr/lib/systemd/system/shoal.service"),
    ("sysctl.conf", "usr/lib/sysctl.d/60-shoal.conf"),
    ("udev.rules", "usr/lib/udev/rules.d/85-shoal.rules"),
];

/// Shells, and where their completions are installed.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/shoal"),
    ("fish", "usr/share/fish/vendor_completions.d/shoal.fish"),
    ("zsh", "usr/share/zsh/vendor-completions/_shoal"),
];

/// Name of the bill of materials.
pub(crate) const BILL: &str = "shoal.cdx.json";
const MAN_PAGES: &str = "usr/share/man/man1";
const MONITORING: &str = "usr/share/shoal/monitoring";
const DOCUMENTATION: &str = "usr/share/doc/shoal";

/// Scripts in `xtask/packaging/debian/`.
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// Programs that are packed instead of newly built ones.
#[derive(clap::Args)]
pub(crate) struct Given {
    /// Take this program instead of building one
    #[arg(long, value_name = "FILE", value_parser = workspace::existing_file)]
    pub(crate) program: Option<PathBuf>,
    /// Pack this one into the tarball and the RPM [default: the same as --program]
    #[arg(long, value_name = "FILE", requires = "program", value_parser = workspace::existing_file)]
    pub(crate) static_program: Option<PathBuf>,
}

/// Makes the packages below `target/package`. With `check`, then installs them and the tarball, with
/// an upgrade from `earlier`.
pub(crate) fn run(
    given: &Given,
    architecture: Architecture,
    tarball: bool,
    check: bool,
    earlier: Option<&str>,
) -> anyhow::Result<()> {
    // A wrong name is refused before the long build.
    let earlier = earlier.map(Earlier::find).transpose()?;
    ensure!(
        !check || architecture.is_native(),
        "--check needs a machine of that architecture: try `cargo xtask vm --host --arch {}`",
        architecture.name()
    );
    prepare(architecture)?;
    let build = |given: Option<&PathBuf>, linking| match given {
        Some(program) => Ok(program.clone()),
        None => program::build(&directory(architecture), architecture, linking),
    };
    let program = build(given.program.as_ref(), Linking::Dynamic)?;
    let packer = Packer::new(&program, architecture, directory(architecture))?;
    packer.remove_packages(earlier.as_ref())?;
    let inventory = Inventory::read(architecture)?;
    write(&packer.directory.join(BILL), &inventory.bill()?)?;
    let fill = |tree: &Path, program: &Path| {
        let size = program::strip(architecture, program, tree)?;
        println!("The program has {} MB without symbols.", size / 1_000_000);
        lay_out(architecture, tree, &inventory)
    };
    let (tree, symbols) = (packer.empty("tree")?, packer.empty("symbols")?);
    fill(&tree, &program)?;
    program::keep_symbols(architecture, &program, &symbols)?;
    println!("{}", packer.pack(&tree, &packaging(), "xz")?.display());
    println!("{}", packer.pack_symbols(&symbols)?.display());
    if !(tarball || check || given.static_program.is_some()) {
        return Ok(());
    }
    packages::install(&[Package::new("rpm", "builds the RPM package")])?;
    let tree = packer.empty("static-tree")?;
    let given = given.static_program.as_ref().or(given.program.as_ref());
    fill(&tree, &build(given, Linking::Static)?)?;
    let licences = tree.join(DOCUMENTATION).join("licences-of-libraries");
    write(&licences, &program::licences_of_static_libraries(architecture)?)?;
    let rpm = rpm::pack(&packer, &tree, rpm::XZ)?;
    println!("{}", rpm.display());
    println!("{}", packer.pack_tarball(&tree)?.display());
    if check {
        rpm::check(&packer, &tree, &rpm)?;
        check::run(&packer, earlier.as_ref())?;
    }
    Ok(())
}

/// Prints the bill of materials that [`run`] writes beside the packages.
pub(crate) fn print_bill(architecture: Architecture) -> anyhow::Result<()> {
    Ok(io::stdout().write_all(Inventory::read(architecture)?.bill()?.as_bytes())?)
}

/// Makes the Debian package alone, quickly compressed, in a directory of its own.
pub(crate) fn make_for_trial(
    program: Option<&Path>,
    architecture: Architecture,
    to: &Path,
) -> anyhow::Result<PathBuf> {
    prepare(architecture)?;
    let program = match program {
        Some(program) => program.to_owned(),
        None => program::build(&directory(architecture), architecture, Linking::Dynamic)?,
    };
    let packer = Packer::new(&program, architecture, packages::empty(to)?)?;
    let tree = packer.empty("tree")?;
    program::strip(architecture, &program, &tree)?;
    lay_out(architecture, &tree, &Inventory::read(architecture)?)?;
    packer.pack(&tree, &packaging(), "zstd")
}

fn prepare(architecture: Architecture) -> anyhow::Result<()> {
    ensure!(packages::has_apt(), "build the packages on Debian 12, for example in a container");
    packages::install(&[
        Package::new("dpkg-dev", "finds the libraries that the package depends on"),
        Package::new("xz-utils", "compresses the packages"),
    ])?;
    if architecture.is_native() { Ok(()) } else { cross::prepare(architecture) }
}

const DIRECTORY: &str = "target/package";

/// Packages for another architecture have a directory of their own, so that `shoal_*.deb` is one
/// file.
pub(crate) fn directory(architecture: Architecture) -> PathBuf {
    let native = workspace::root().join(DIRECTORY);
    if architecture.is_native() { native } else { native.join(architecture.name()) }
}

/// Returns the program of the Debian package that was made last for this machine.
pub(crate) fn packed_program() -> PathBuf {
    workspace::root().join(DIRECTORY).join("tree/usr/bin/shoal")
}

/// Puts all other files into the tree. The program makes its completions and manual pages.
fn lay_out(architecture: Architecture, tree: &Path, inventory: &Inventory) -> anyhow::Result<()> {
    let program = tree.join("usr/bin/shoal");
    copy_files(&packaging(), tree)?;
    for (shell, to) in COMPLETIONS {
        let script =
            process::output(cross::command(architecture, &program).args(["completion", shell]))?;
        write(&tree.join(to), &script)?;
    }
    let pages = tree.join(MAN_PAGES);
    process::run(cross::command(architecture, &program).arg("man-pages").arg(&pages))?;
    for name in ["alerts.yml", "dashboard.json"] {
        let source = workspace::root().join("control/shoal/monitoring").join(name);
        write(&tree.join(MONITORING).join(name), &read(&source)?)?;
    }
    let documentation = tree.join(DOCUMENTATION);
    let licence = fs::read_to_string(workspace::root().join("LICENSE"))?;
    let of_programs = fs::read_to_string(workspace::root().join("ebpf/LICENSE"))?;
    write(&documentation.join("copyright"), &format!("{licence}\n{of_programs}"))?;
    let licences = documentation.join("licences-of-crates");
    write(&licences, &inventory.licences()?)?;
    let mut gzip = Command::new("gzip");
    process::run(gzip.args(["--best", "--no-name", "--recursive"]).arg(pages).arg(licences))
}

/// Returns the directory with the files that are not generated.
pub(crate) fn packaging() -> PathBuf {
    workspace::root().join("xtask/packaging")
}

/// Copies [`FILES`] from such a directory into a tree. That of an earlier version may lack some.
fn copy_files(from: &Path, tree: &Path) -> anyhow::Result<()> {
    for (file, to) in FILES {
        let file = from.join(file);
        if from == packaging() || file.exists() {
            write(&tree.join(to), &read(&file)?)?;
            // Some of the files are programs.
            fs::set_permissions(tree.join(to), fs::metadata(&file)?.permissions())?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, content: &str) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().context("a file is in a directory")?)?;
    fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}

/// Makes packages of one version and architecture.
#[derive(Clone)]
struct Packer {
    directory: PathBuf,
    version: String,
    architecture: Architecture,
    /// Time of all files, in seconds since 1970.
    time: String,
}

impl Packer {
    fn new(program: &Path, architecture: Architecture, directory: PathBuf) -> anyhow::Result<Self> {
        // The variable's meaning is defined at reproducible-builds.org.
        let time = match env::var("SOURCE_DATE_EPOCH") {
            Ok(time) => time,
            Err(_) if workspace::root().join(".git").exists() => {
                workspace::git(&["log", "-1", "--format=%ct"])?
            }
            // `git archive` gives all files the time of the commit.
            Err(_) => workspace::root().join("Cargo.toml").metadata()?.mtime().to_string(),
        };
        Ok(Self {
            directory,
            version: version::of_program(cross::command(architecture, program), &time)?,
            architecture,
            time,
        })
    }

    /// Removes the packages of earlier runs, so that `shoal_*.deb` is one file. One that is to be
    /// upgraded from stays.
    fn remove_packages(&self, earlier: Option<&Earlier>) -> anyhow::Result<()> {
        for entry in fs::read_dir(&self.directory).into_iter().flatten() {
            let file = entry?.path();
            let is_package =
                file.extension().is_some_and(|end| end == "deb" || end == "rpm" || end == "xz");
            if is_package && earlier != Some(&Earlier::Package(file.canonicalize()?)) {
                fs::remove_file(file)?;
            }
        }
        Ok(())
    }

    /// Returns an empty directory.
    fn empty(&self, name: &str) -> anyhow::Result<PathBuf> {
        packages::empty(&self.directory.join(name))
    }

    /// Returns the path of a package.
    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.directory.join(format!(
            "{name}_{}_{}.{extension}",
            self.version,
            self.architecture.name()
        ))
    }

    /// Packs the files for hosts without dpkg. It contains no directories, so that unpacking it at
    /// `/` does not change any.
    fn pack_tarball(&self, tree: &Path) -> anyhow::Result<PathBuf> {
        let tarball = self.file("shoal", "tar.xz");
        // Unlike dpkg, tar overwrites an edited file. The example still creates the directory.
        let settings = tree.join(SETTINGS);
        fs::rename(&settings, settings.with_extension("json.example"))?;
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

    /// Packs a tree with the scripts and fields of the directory `packaging`.
    fn pack(&self, tree: &Path, packaging: &Path, compression: &str) -> anyhow::Result<PathBuf> {
        for script in SCRIPTS {
            let script_in_tree = tree.join("DEBIAN").join(script);
            write(&script_in_tree, &read(&packaging.join("debian").join(script))?)?;
            process::run(Command::new("chmod").arg("+x").arg(script_in_tree))?;
        }
        let settings = FILES
            .iter()
            .map(|(_, to)| to)
            .filter(|to| to.starts_with("etc/") && tree.join(to).exists());
        let settings: String = settings.map(|to| format!("/{to}\n")).collect();
        write(&tree.join("DEBIAN/conffiles"), &settings)?;
        let fields = read(&packaging.join("debian/control"))?;
        let fields = fields.replace("${libraries}", &self.libraries(tree)?);
        self.make("shoal", &fields, tree, compression)
    }

    fn pack_symbols(&self, tree: &Path) -> anyhow::Result<PathBuf> {
        let fields = format!(
            "Depends: shoal (= {})\nSection: debug\nPriority: optional\n\
             Description: debug symbols for shoal\n",
            self.version
        );
        self.make("shoal-dbgsym", &fields, tree, "xz")
    }

    fn make(
        &self,
        name: &str,
        fields: &str,
        tree: &Path,
        compression: &str,
    ) -> anyhow::Result<PathBuf> {
        let files = relative_files(tree)?;
        let mut bytes = 0;
        for file in &files {
            bytes += tree.join(file).metadata()?.len();
        }
        let (version, architecture) = (&self.version, self.architecture.name());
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
        let package = self.file(name, "deb");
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
        if !self.architecture.is_native() {
            dependencies.arg(format!("-S{}", cross::root(self.architecture).display()));
            dependencies.env("DEB_HOST_ARCH", self.architecture.name());
        }
        dependencies.current_dir(directory).arg("-O").arg(tree.join("usr/bin/shoal"));
        let found = process::output(&mut dependencies)?;
        let found = found.trim().strip_prefix("shlibs:Depends=");
        Ok(found.context("dpkg-shlibdeps found no library")?.to_owned())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacking_the_tarball_keeps_the_settings() {
        let packer = Packer {
            directory: env::temp_dir().join(format!("shoal-tarball-{}", std::process::id())),
            version: "1".to_owned(),
            architecture: Architecture::Amd64,
            time: "1".to_owned(),
        };
        let tree = packer.empty("tree").unwrap();
        let host = packer.empty("host").unwrap();
        for (_, installed) in FILES {
            write(&tree.join(installed), "new").unwrap();
        }
        write(&host.join(SETTINGS), "edited").unwrap();
        let tarball = packer.pack_tarball(&tree).unwrap();
        process::run(Command::new("tar").arg("-xJf").arg(tarball).current_dir(&host)).unwrap();
        let contents = [SETTINGS, FILES[0].1].map(|file| read(&host.join(file)).unwrap());
        fs::remove_dir_all(&packer.directory).unwrap();
        assert_eq!(contents, ["edited", "new"]);
    }
}
