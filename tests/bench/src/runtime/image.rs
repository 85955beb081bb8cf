//! The pulled image: 300 MB in 8 layers, with many small files and some large ones.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_images::testimage::{busybox_layer, docker_archive};
use shoal_tests::busybox;

pub(super) const NAME: &str = "bench/image:1";

const LAYERS: usize = 8;
const LAYER_BYTES: usize = 300_000_000 / LAYERS;
/// Size of a file. Every tenth file is a hundred times as large, like a library among scripts.
const FILE_BYTES: usize = 4_000;
/// Number of different words in the files. Such text is compressed to less than half, like programs
/// and scripts.
const WORDS: usize = 4_096;

/// Returns the archive in the format of `docker save`. It is the same at every call.
pub(super) fn archive() -> anyhow::Result<Vec<u8>> {
    let mut random = StdRng::seed_from_u64(1);
    let words: Vec<[u8; 4]> = (0..WORDS).map(|_| random.random()).collect();
    let mut layers = Vec::new();
    for layer in 0..LAYERS {
        let mut files: Vec<(String, Vec<u8>)> = Vec::new();
        let mut left = LAYER_BYTES;
        while left > 0 {
            let long = if files.len() % 10 == 9 { 100 } else { 1 };
            let length = random.random_range(1..2 * FILE_BYTES * long).min(left);
            let text = (0..length.div_ceil(4)).flat_map(|_| words[random.random_range(0..WORDS)]);
            files.push((format!("usr/{layer}-{}", files.len()), text.take(length).collect()));
            left -= length;
        }
        let files: Vec<(&str, &[u8], u32)> =
            files.iter().map(|(name, text)| (name.as_str(), text.as_slice(), 0o644)).collect();
        layers.push(busybox_layer(busybox()?, &files)?);
    }
    let command =
        serde_json::json!({ "Cmd": ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 1000000 & wait"] });
    Ok(docker_archive(NAME, command, &layers)?)
}
