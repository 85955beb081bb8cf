//! A node's memory, as if the node had the machine to itself.

use crate::usage::{counter, ebpf_mib, mib};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, Node};
use std::{collections::BTreeSet, fs, os::unix::fs::FileExt as _};

const MIB: f64 = 1_048_576.0;
/// The kernel's `THREAD_SIZE` on x86-64 and arm64.
const KERNEL_STACK_BYTES: f64 = 16_384.0;

// An entry of `/proc/PID/pagemap`, from proc_pid_pagemap(5).
const ENTRY_BYTES: usize = 8;
const PRESENT: u64 = 1 << 63;
const FILE_OR_SHARED: u64 = 1 << 61;
const FRAME_NUMBER: u64 = (1 << 55) - 1;

/// In MiB.
pub(super) struct Memory {
    /// Heaps and stacks, including what is swapped out.
    pub(super) anonymous: f64,
    /// Resident pages of programs, libraries, other mapped files and shared memory.
    pub(super) files: f64,
    /// eBPF maps and programs, page tables, and the threads' kernel stacks.
    pub(super) kernel: f64,
}

impl Memory {
    pub(super) fn read(cluster: &Cluster, node: &Node, pids: &[u32]) -> anyhow::Result<Memory> {
        let page_bytes = page_bytes()?;
        let mut anonymous = 0.0;
        let mut kernel = ebpf_mib(node, cluster.directory())?;
        // `Pss` would divide a program's pages among all nodes, and `Rss` would count them again
        // for each shim.
        let mut frames = BTreeSet::new();
        for pid in pids {
            let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
            anonymous += mib(&rollup, "Pss_Anon:")? + mib(&rollup, "SwapPss:")?;
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            kernel += mib(&status, "VmPTE:")?;
            kernel += counter(&status, "Threads:")? as f64 * KERNEL_STACK_BYTES / MIB;
            frames.extend(file_frames(*pid, page_bytes)?);
        }
        ensure!(!frames.contains(&0), "the kernel hides page frames without CAP_SYS_ADMIN");
        Ok(Memory { anonymous, files: (frames.len() * page_bytes) as f64 / MIB, kernel })
    }

    pub(super) fn total(&self) -> f64 {
        self.anonymous + self.files + self.kernel
    }
}

fn page_bytes() -> anyhow::Result<usize> {
    let mappings = fs::read_to_string("/proc/self/smaps")?;
    Ok((mib(&mappings, "KernelPageSize:")? * MIB) as usize)
}

/// Returns the physical pages of the files that a process has mapped.
fn file_frames(pid: u32, page_bytes: usize) -> anyhow::Result<Vec<u64>> {
    let pagemap = fs::File::open(format!("/proc/{pid}/pagemap"))?;
    let mappings = fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let mut frames = Vec::new();
    // A mapped eBPF map has no path, so it counts only as kernel memory.
    for mapping in mappings.lines().filter(|line| line.contains(" /")) {
        let addresses = mapping.split(' ').next().and_then(|range| range.split_once('-'));
        let (start, end) = addresses.context("a mapping has no addresses")?;
        let first_page = usize::from_str_radix(start, 16)? / page_bytes;
        let end_page = usize::from_str_radix(end, 16)? / page_bytes;
        let mut entries = vec![[0_u8; ENTRY_BYTES]; end_page - first_page];
        pagemap.read_exact_at(entries.as_flattened_mut(), (first_page * ENTRY_BYTES) as u64)?;
        for entry in entries.into_iter().map(u64::from_ne_bytes) {
            if entry & PRESENT != 0 && entry & FILE_OR_SHARED != 0 {
                frames.push(entry & FRAME_NUMBER);
            }
        }
    }
    Ok(frames)
}
