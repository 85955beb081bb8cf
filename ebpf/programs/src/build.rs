//! Link arguments of single objects.

fn main() {
    // ChaCha20 works on 32 bits. Without such instructions each result has to be masked.
    // With them, LLVM 22 extends the sign of a constant that it compares with a word, so the two differ if the
    // highest bit is set. A packet test rejects such comparisons.
    println!("cargo:rustc-link-arg-bin=lane=--cpu-features=+alu32");
    println!("cargo:rerun-if-changed=src/build.rs");
}
