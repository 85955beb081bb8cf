//! Gives the program its version with the commit and the list of its modules, and links it at a fixed address.

use std::{env, fs, io, path::Path, process::Command};

/// Digits of the commit in the version. Git's own abbreviation differs between clones.
const DIGITS: usize = 8;

/// `git archive` replaces this text with the commit (`export-subst` in `.gitattributes`).
const ARCHIVED: &str = "$Format:%H$";

/// Names the commit of sources that come without git.
const GIVEN: &str = "SHOAL_GIT_COMMIT";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let build = commit().map(|commit| format!("+{commit}")).unwrap_or_default();
    println!("cargo::rustc-env=SHOAL_VERSION={}{build}", env!("CARGO_PKG_VERSION"));
    link_at_fixed_address();
    write_modules()
}

/// Lists the product's modules, so that `shoal log-level` can reject a misspelled name.
fn write_modules() -> io::Result<()> {
    println!("cargo::rerun-if-changed=../../Cargo.toml");
    let mut modules = Vec::new();
    for group in ["control", "dataplane", "runtime"] {
        find_crates(&Path::new("../..").join(group), &mut modules)?;
    }
    modules.sort();
    modules.dedup();
    let directory = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&directory).join("modules.txt"), modules.join("\n"))
}

fn find_crates(directory: &Path, modules: &mut Vec<String>) -> io::Result<()> {
    let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap_or_default();
    let name = manifest.lines().find_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    let sources = directory.join("src");
    if let Some(name) = name
        && name.starts_with("shoal")
        && sources.is_dir()
    {
        println!("cargo::rerun-if-changed={}", sources.display());
        find_modules(&sources, &name.replace('-', "_"), modules)?;
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != "src" && entry.file_name() != "tests"
        {
            find_crates(&entry.path(), modules)?;
        }
    }
    Ok(())
}

fn find_modules(directory: &Path, parent: &str, modules: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        match name {
            "bin" | "tests" | "tests.rs" => {}
            "lib.rs" | "main.rs" | "mod.rs" => modules.push(parent.to_owned()),
            _ if path.is_dir() => find_modules(&path, &format!("{parent}::{name}"), modules)?,
            _ => modules.extend(name.strip_suffix(".rs").map(|name| format!("{parent}::{name}"))),
        }
    }
    Ok(())
}

/// The first digits of the sources' commit, if it is known.
fn commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed={GIVEN}");
    match env::var(GIVEN) {
        Ok(given) if !given.trim().is_empty() => {
            let digits = abbreviate(&given);
            assert!(digits.is_some(), "{GIVEN} is {given:?}, which is not a hexadecimal commit id");
            digits
        }
        _ => abbreviate(ARCHIVED).or_else(|| abbreviate(&checked_out()?)),
    }
}

fn abbreviate(commit: &str) -> Option<String> {
    let commit = commit.trim().to_ascii_lowercase();
    let is_commit = !commit.is_empty() && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_commit.then(|| commit.chars().take(DIGITS).collect())
}

/// The commit of the clone. Has cargo run this script again when that changes.
fn checked_out() -> Option<String> {
    // Sources that were unpacked below another repository do not have its commit.
    if !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // For a missing path cargo would run this script in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok();
    let Some(output) = output.filter(|output| output.status.success()) else {
        println!("cargo::warning=git cannot read this clone, so the version lacks the commit");
        return None;
    };
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A position-independent program has 90,000 pointers that the dynamic linker changes at each
/// start. Processes cannot share the changed pages: they are 1.6 MiB in each container's shim. A
/// fixed address has a price: attackers know where the program's code and static data are. The
/// addresses of the heap, the stacks and the libraries stay random.
fn link_at_fixed_address() {
    // With musl, programs are linked statically, for which there are other options.
    if env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|libc| libc == "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
