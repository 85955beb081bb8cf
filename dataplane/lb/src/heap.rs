//! Returns the memory of aya's loader to the kernel.

use crate::LbError;
use aya::{Ebpf, EbpfLoader};

/// Loads an object and frees the loader.
///
/// Parsing an object takes many small allocations. glibc would keep them in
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
