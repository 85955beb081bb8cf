//! Kernel memory of one node's eBPF maps and programs. All nodes share the kernel, so this starts
//! at what the node has pinned or opened, and follows the references from there.

use crate::{Node, Outcome};
use anyhow::Context as _;
use serde::{Deserialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// A map or a program, as bpftool lists it.
#[derive(Deserialize)]
struct Object {
    id: u32,
    /// A name, or a number if the type is newer than bpftool.
    #[serde(rename = "type")]
    kind: serde_json::Value,
    /// Before Linux 6.4, the kernel only estimates this for maps.
    bytes_memlock: u64,
    #[serde(default)]
    bytes_jited: u64,
    /// The maps that a program uses.
    #[serde(default)]
    map_ids: Vec<u32>,
    #[serde(default)]
    pinned: Vec<PathBuf>,
}

/// An entry of a map of maps. Its value is a map's id, as bytes such as `0x8e`.
#[derive(Deserialize)]
struct Entry {
    value: [String; 4],
}

/// Ids of a node's maps and programs.
#[derive(Default)]
struct Owned {
    maps: BTreeSet<u32>,
    programs: BTreeSet<u32>,
}

/// Returns the MiB of a node's maps, inner maps and programs. Needs bpftool. Pins count only below
/// `directory`, because a node also sees the machine's own.
pub fn ebpf_mib(node: &Node, directory: &Path) -> anyhow::Result<f64> {
    let maps: Vec<Object> = bpftool(node, &["--bpffs", "map", "show"])?;
    let programs: Vec<Object> = bpftool(node, &["--bpffs", "prog", "show"])?;
    let mut owned = Owned {
        maps: pinned_below(&maps, directory),
        programs: pinned_below(&programs, directory),
    };
    for pid in node.processes()? {
        for descriptor in fs::read_dir(format!("/proc/{pid}/fdinfo"))? {
            // The descriptor may have been closed meanwhile.
            owned.add_descriptor(&fs::read_to_string(descriptor?.path()).unwrap_or_default());
        }
    }
    owned.follow_references(&programs);
    for map in &maps {
        let has_inner_maps = map.kind == "array_of_maps" || map.kind == "hash_of_maps";
        if has_inner_maps && owned.maps.contains(&map.id) {
            for entry in bpftool::<Entry>(node, &["map", "dump", "id", &map.id.to_string()])? {
                owned.maps.insert(entry.map_id()?);
            }
        }
    }
    let bytes = bytes_of(&maps, &owned.maps) + bytes_of(&programs, &owned.programs);
    Ok(bytes as f64 / 1_048_576.0)
}

impl Owned {
    /// Takes the text of a file in `/proc/PID/fdinfo`. A link's file names its program.
    fn add_descriptor(&mut self, text: &str) {
        let id = |name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u32>().ok())
        };
        self.maps.extend(id("map_id:"));
        self.programs.extend(id("prog_id:"));
    }

    /// Adds the maps of the node's programs, and the programs that use the node's maps. That finds
    /// tail calls and attached programs, which need neither a pin nor a descriptor.
    fn follow_references(&mut self, programs: &[Object]) {
        loop {
            let known_maps = self.maps.len();
            for program in programs {
                if self.programs.contains(&program.id)
                    || program.map_ids.iter().any(|id| self.maps.contains(id))
                {
                    self.programs.insert(program.id);
                    self.maps.extend(&program.map_ids);
                }
            }
            if self.maps.len() == known_maps {
                return;
            }
        }
    }
}

impl Entry {
    fn map_id(&self) -> anyhow::Result<u32> {
        let mut bytes = [0; 4];
        for (byte, text) in bytes.iter_mut().zip(&self.value) {
            *byte = u8::from_str_radix(text.trim_start_matches("0x"), 16)?;
        }
        Ok(u32::from_ne_bytes(bytes))
    }
}

fn pinned_below(objects: &[Object], directory: &Path) -> BTreeSet<u32> {
    let is_pinned = |object: &&Object| object.pinned.iter().any(|pin| pin.starts_with(directory));
    objects.iter().filter(is_pinned).map(|object| object.id).collect()
}

fn bytes_of(objects: &[Object], ids: &BTreeSet<u32>) -> u64 {
    let owned = objects.iter().filter(|object| ids.contains(&object.id));
    owned.map(|object| object.bytes_memlock + object.bytes_jited).sum()
}

fn bpftool<T: DeserializeOwned>(node: &Node, arguments: &[&str]) -> anyhow::Result<Vec<T>> {
    let output = Outcome::of(node.command("bpftool").arg("--json").args(arguments))?.ok()?;
    serde_json::from_str(&output)
        .with_context(|| format!("cannot parse the output of bpftool {}", arguments.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_owns_the_programs_that_share_its_maps_and_no_others() {
        let listing = r#"[
            {"id": 1, "type": "sched_cls", "bytes_memlock": 4096, "map_ids": [11, 12]},
            {"id": 2, "type": "xdp", "bytes_memlock": 4096, "bytes_jited": 8, "map_ids": [10, 11]},
            {"id": 3, "type": "xdp", "bytes_memlock": 4096, "map_ids": [20]}
        ]"#;
        let programs: Vec<Object> = serde_json::from_str(listing).unwrap();
        let mut owned = Owned::default();
        owned.add_descriptor("pos:\t0\nmap_type:\t1\nmap_id:\t10\n");
        owned.follow_references(&programs);
        assert_eq!(owned.maps, BTreeSet::from([10, 11, 12]));
        assert_eq!(bytes_of(&programs, &owned.programs), 8_200);
    }
}
