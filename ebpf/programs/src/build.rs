//! Link arguments of single objects.

fn main() {
    // ChaCha20 works on 32 bits. Without such instructions each result has to be masked.
    println!("cargo:rustc-link-arg-bin=lane=--cpu-features=+alu32");
    println!("cargo:rerun-if-changed=src/build.rs");
}
