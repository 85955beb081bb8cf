//! Finds the kernel-side objects and passes their paths to `include_bytes_aligned!`.
use std::{
    env, fs,
    hash::{DefaultHasher, Hasher as _},
    io,
    path::PathBuf,
    process::exit,
};

fn main() -> io::Result<()> {
    let mut hasher = DefaultHasher::new();
    hasher.write(&fs::read(find("SHOAL_BPF_OBJECT", "shoal.bpf.o"))?);
    println!("cargo:rustc-env=SHOAL_BPF_OBJECT_HASH={:016x}", hasher.finish());
    find("SHOAL_XDP_OBJECT", "xdp.bpf.o");
    find("SHOAL_WORKERS_OBJECT", "workers.bpf.o");
    find("SHOAL_CALLS_OBJECT", "calls.bpf.o");
    find("SHOAL_LANE_OBJECT", "lane.bpf.o");
    find("SHOAL_NAMES_OBJECT", "names.bpf.o");
    Ok(())
}

/// The object that a variable names, else the one of this name in the sources.
fn find(variable: &str, name: &str) -> PathBuf {
    println!("cargo:rerun-if-env-changed={variable}");
    let object = match env::var_os(variable) {
        Some(path) => PathBuf::from(path),
        None => {
            let here = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
            here.join("built").join(name)
        }
    };
    println!("cargo:rerun-if-changed={}", object.display());
    match object.canonicalize() {
        Ok(path) if path.is_file() => {
            println!("cargo:rustc-env={variable}_PATH={}", path.display());
            path
        }
        _ => {
            eprintln!(
                "error: a kernel-side program is missing: {}.\n\
                 Run \"cargo xtask build\", or name the object in {variable}.",
                object.display()
            );
            exit(1);
        }
    }
}
