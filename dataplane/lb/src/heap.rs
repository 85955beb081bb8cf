//! Keeps aya's loader small, and returns its memory to the kernel.

use crate::LbError;
use aya::{Ebpf, EbpfLoader};
use std::thread;

/// Creates a loader without the kernel's BTF, which none of the objects needs.
///
/// aya always parses that file if it can open it, and that takes longer than parsing an object. So
/// a thread that cannot open files creates the loader. Without Landlock this saves nothing.
pub(crate) fn loader<'a>() -> EbpfLoader<'a> {
    let create = || {
        if let Err(error) = shoal_confine::keep_files(&[]) {
            tracing::debug!(%error, "cannot skip the kernel's BTF");
        }
        EbpfLoader::new()
    };
    thread::scope(|scope| scope.spawn(create).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Loads an object and frees the loader.
///
/// A loader may hold the kernel's BTF, about 30 MiB in small allocations. glibc would keep them in
/// the arena of each thread that has ever loaded an object.
pub(crate) fn load_and_trim(mut loader: EbpfLoader<'_>, object: &[u8]) -> Result<Ebpf, LbError> {
    let loaded = loader.load(object);
    drop(loader);
    trim_heap();
    loaded.map_err(|error| LbError::Load(Box::new(error)))
}

/// Returns the free pages of this process's heap to the kernel. Allocations may wait meanwhile.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "the standard library cannot trim the heap")]
    // SAFETY: the call takes the allocator's locks, and touches only free memory.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_loader_skips_the_kernels_btf_and_its_caller_can_still_open_files() {
        let has_btf = !format!("{:?}", super::loader()).contains("btf: None");
        assert!(!has_btf || !shoal_confine::has_landlock());
        std::fs::read("/proc/self/status").unwrap();
    }
}
