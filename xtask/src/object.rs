//! The built eBPF objects. They are part of the sources, so that only changes to the programs need
//! the eBPF toolchain. `ebpf/objects/built` holds the objects without debug sections, and a digest
//! of the sources they were built from.

use crate::{btf, machine, process, toolchain, toolchain::Toolchain, workspace};
use anyhow::{Context as _, bail, ensure};
use object::{File, Object as _, ObjectSection as _, build::elf};
use std::{
    env, fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Directory of the built objects in the sources.
pub(crate) const BUILT: &str = "ebpf/objects/built";
/// Objects that Shoal loads. `baseline` is only for benchmarks and stays in the target directory.
pub(crate) const SHIPPED: [&str; 6] = ["shoal", "xdp", "workers", "names", "lane", "calls"];
/// File descriptor by which the compiler reaches the clone. Another number may give other code.
const ROOT_DESCRIPTOR: u8 = 6;
/// The section with the types.
const BTF: &str = ".BTF";

/// Result of comparing freshly built objects with those in the sources.
pub(crate) enum Comparison {
    Same,
    /// The objects were built by another compiler, which generates different code. A difference
    /// proves nothing.
    OtherCompiler {
        compiler: String,
    },
    Different,
}

/// Rebuilds the objects in the sources if the programs were changed since.
pub(crate) fn provide() -> anyhow::Result<()> {
    let record = record_of_sources()?;
    let recorded = fs::read_to_string(record_file()).unwrap_or_default();
    if recorded.lines().next() == Some(record.as_str())
        && SHIPPED.iter().all(|n| built(n).is_file())
    {
        return Ok(());
    }
    ensure!(!machine::is_ci(), "{BUILT} is out of date: run `cargo xtask build` and commit it");
    println!("The eBPF programs were changed: building {BUILT} anew.");
    let toolchain = toolchain::prepare()?;
    for (name, object) in build(&toolchain)? {
        if SHIPPED.contains(&name.as_str()) {
            write_if_changed(&built(&name), &stripped(&fs::read(&object)?)?)?;
        }
    }
    let record = format!("{record}\n{}\n", toolchain.version()?);
    write_if_changed(&record_file(), record.as_bytes())
}

/// Builds the objects in any case and compares them with those in the sources.
pub(crate) fn compare() -> anyhow::Result<Comparison> {
    let toolchain = toolchain::prepare()?;
    let recorded = fs::read_to_string(record_file())?;
    let compiler = recorded.lines().nth(1).unwrap_or_default();
    let mut same = true;
    for (name, object) in build(&toolchain)? {
        if SHIPPED.contains(&name.as_str()) {
            same &= are_same(&stripped(&fs::read(&object)?)?, &fs::read(built(&name))?)?;
        }
    }
    Ok(match same {
        true => Comparison::Same,
        false if compiler != toolchain.version()? => {
            Comparison::OtherCompiler { compiler: compiler.to_owned() }
        }
        false => Comparison::Different,
    })
}

/// Compares two objects without debug sections. The order of forward declarations in the BTF depends
/// on the build.
fn are_same(one: &[u8], other: &[u8]) -> anyhow::Result<bool> {
    if one == other {
        return Ok(true);
    }
    let (one, other) = (File::parse(one)?, File::parse(other)?);
    let mut sections = one.sections().zip(other.sections());
    let same = sections.try_fold(true, |same, (one, other)| {
        let (name, data) = (one.name()?, [one.data()?, other.data()?]);
        let is_same = match name {
            BTF => btf::types(data[0])? == btf::types(data[1])?,
            _ => data[0] == data[1],
        };
        anyhow::Ok(same && is_same && name == other.name()?)
    })?;
    Ok(same && one.sections().count() == other.sections().count())
}

/// Path of an object in the sources.
pub(crate) fn built(name: &str) -> PathBuf {
    workspace::root().join(BUILT).join(name).with_extension("bpf.o")
}

fn record_file() -> PathBuf {
    workspace::root().join(BUILT).join("record")
}

/// Returns the digest of all sources of the objects.
fn record_of_sources() -> anyhow::Result<String> {
    let digest = process::output(&mut Command::new(workspace::root().join("xtask/ebpf-digest")))?;
    Ok(digest.trim_end().to_owned())
}

/// Removes the debug sections, which are three quarters of the object. BTF stays, as the kernel
/// needs it.
fn stripped(object: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut builder = elf::Builder::read(object).context("the linker wrote no ELF file")?;
    for section in &mut builder.sections {
        let name = section.name.as_slice();
        section.delete = name.starts_with(b".debug") || name.starts_with(b".rel.debug");
    }
    builder.delete_orphans();
    for symbol in &mut builder.symbols {
        let name = without_disambiguator(symbol.name.as_slice());
        symbol.name = name.into();
    }
    // bpf-linker stores section names in the symbols' string table. The writer needs a separate
    // table.
    let names = builder.sections.add();
    names.name = b".shstrtab".as_slice().into();
    names.sh_type = object::elf::SHT_STRTAB;
    names.data = elf::SectionData::SectionString;
    let mut written = Vec::new();
    builder.write(&mut written).context("cannot write the object without debug sections")?;
    Ok(written)
}

/// Removes the crate's hash from a mangled Rust name such as `_RNvNtCs1Yk_5shoal5retry4hand`. The
/// hash depends on the directory of the build.
fn without_disambiguator(name: &[u8]) -> Vec<u8> {
    let start = name.windows(2).position(|pair| pair == b"Cs").filter(|_| name.starts_with(b"_R"));
    let end = start.and_then(|at| Some(at + name[at..].iter().position(|byte| *byte == b'_')?));
    match start.zip(end) {
        Some((start, end)) => [&name[..=start], &name[end + 1..]].concat(),
        None => name.to_owned(),
    }
}

/// Builds all programs below `target/bpf`, `baseline` included. Returns their names and objects.
pub(crate) fn build(toolchain: &Toolchain) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let root = workspace::root();
    let target = root.join("target/bpf");
    // `ebpf/maps` is outside the programs' workspace, so its absolute path is part of its crate's
    // hash, and the hash has an effect on the generated code. Through an open directory, the path is
    // the same wherever the clone is.
    let same_root = PathBuf::from(format!("/proc/self/fd/{ROOT_DESCRIPTOR}"));
    let mut cargo = Command::new("sh");
    cargo
        .arg("-c")
        .arg(format!(r#"exec "$@" {ROOT_DESCRIPTOR}<"$0""#))
        .args([root, &toolchain.cargo()])
        // That directory's .cargo/config.toml sets target and flags.
        .current_dir(root.join("ebpf/programs"))
        .args(["build", "--release", "--manifest-path"])
        .arg(same_root.join("ebpf/programs/Cargo.toml"))
        .args(["--message-format", "json-render-diagnostics", "--target-dir"])
        .arg(&target)
        .arg("--config")
        // BTF contains the paths of source files.
        .arg(workspace::remap_paths(toolchain.sysroot(), &[root, &same_root])?)
        // Lets a packaged stable compiler accept -Z. A nightly compiler ignores it.
        .env("RUSTC_BOOTSTRAP", "1")
        .env("RUSTC", toolchain.rustc())
        // An incremental build divides the code otherwise, so that the objects would differ.
        .env("CARGO_INCREMENTAL", "0")
        .env("PATH", workspace::path_with_tools()?)
        // These variables of the calling cargo, or of the user, are for another compiler.
        .env_remove("RUSTFLAGS")
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env_remove("RUSTUP_TOOLCHAIN")
        .env_remove("RUSTC_WRAPPER")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env_remove("CARGO_TARGET_DIR")
        .env_remove("LD_LIBRARY_PATH");
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("CARGO_PROFILE_RELEASE_") {
            cargo.env_remove(name);
        }
    }
    let mut objects = Vec::new();
    for linked in linked_objects(&mut cargo).context("the eBPF programs do not build")? {
        let name = linked.file_name().context("an object without a name")?.to_string_lossy();
        let object = target.join(&*name).with_extension("bpf.o");
        write_if_changed(&object, &fs::read(&linked)?)?;
        objects.push((name.into_owned(), object));
    }
    Ok(objects)
}

/// Runs cargo and returns the files that the linker wrote, according to cargo's messages.
fn linked_objects(cargo: &mut Command) -> anyhow::Result<Vec<PathBuf>> {
    let mut child = cargo.stdout(Stdio::piped()).spawn().context("cannot start its cargo")?;
    let mut objects = Vec::new();
    for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
        let message: serde_json::Value = serde_json::from_str(&line?)?;
        if message.pointer("/target/kind/0").and_then(|k| k.as_str()) == Some("bin") {
            let file = message.pointer("/filenames/0").and_then(|f| f.as_str());
            objects.extend(file.map(PathBuf::from));
        }
    }
    let status = child.wait()?;
    if !status.success() {
        bail!("cargo failed ({status})");
    }
    ensure!(!objects.is_empty(), "cargo named no object: has ebpf/programs a [[bin]]?");
    Ok(objects)
}

/// Writes a file only if its content changes, so that cargo does not rebuild what embeds it.
fn write_if_changed(path: &Path, new: &[u8]) -> anyhow::Result<()> {
    if fs::read(path).is_ok_and(|old| old == new) {
        return Ok(());
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(path, new).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::without_disambiguator;

    #[test]
    fn names_of_functions_do_not_depend_on_where_the_clone_is() {
        let name = |text: &str| String::from_utf8(without_disambiguator(text.as_bytes())).unwrap();
        assert_eq!(name("_RNvNtCs1YkMJBFUM5B_5shoal5retry4hand"), "_RNvNtC5shoal5retry4hand");
        assert_eq!(name("from_uplink"), "from_uplink");
        assert_eq!(name("Cs_"), "Cs_");
    }
}
