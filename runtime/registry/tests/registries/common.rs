//! A node's store and puller, and images to pull.

use std::io::Write;
use std::sync::{Arc, Mutex};

use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_images::{ImageStore, Reference};
use shoal_registry::{
    Credentials, PullRequest, Pulled, Puller, PushRequest, Pushed, Pusher, RegistryConfig,
    RegistryError, Step,
};
use tempfile::TempDir;

/// A node without images. It can reach only this host.
pub(crate) struct Node {
    pub(crate) images: Arc<ImageStore>,
    pub(crate) puller: Puller,
    pub(crate) directory: TempDir,
}

impl Node {
    pub(crate) fn new() -> Node {
        Node::with(RegistryConfig::default())
    }

    pub(crate) fn with(config: RegistryConfig) -> Node {
        let directory = TempDir::new().unwrap();
        let images = Arc::new(ImageStore::open(&directory.path().join("images")).unwrap());
        let nowhere = Some("http://127.0.0.1:1".to_owned());
        let config = RegistryConfig {
            certificates: directory.path().join("certs.d"),
            http_proxy: nowhere.clone(),
            https_proxy: nowhere,
            ..config
        };
        Node { puller: Puller::new(config, images.clone()), images, directory }
    }

    pub(crate) async fn pull(
        &self,
        name: &str,
        credentials: Credentials,
    ) -> (Result<Pulled, RegistryError>, Vec<Step>) {
        let request = PullRequest { image: name.parse_name(), platform: None, credentials };
        self.ask(&request).await
    }

    pub(crate) async fn ask(
        &self,
        request: &PullRequest,
    ) -> (Result<Pulled, RegistryError>, Vec<Step>) {
        let lines = Mutex::new(Vec::new());
        let progress = |step| lines.lock().unwrap().push(step);
        let result = self.puller.pull(request, &progress).await;
        (result, lines.into_inner().unwrap())
    }

    /// Pushes an image, or without a tag all images of its repository.
    pub(crate) async fn push(
        &self,
        name: &str,
        credentials: &Credentials,
    ) -> (Result<Vec<Pushed>, RegistryError>, String) {
        let pusher = Pusher::new(self.puller.registries().clone(), self.images.clone());
        let image = Reference::parse_untagged(name).unwrap();
        let request = PushRequest { image, credentials: credentials.clone() };
        let lines = Mutex::new(Vec::new());
        let progress = |step| lines.lock().unwrap().push(step);
        let result = pusher.push(&request, &progress).await;
        (result, steps(&lines.into_inner().unwrap()))
    }

    /// Number of entries in a directory of the store.
    pub(crate) fn count(&self, directory: &str) -> usize {
        std::fs::read_dir(self.directory.path().join("images").join(directory)).unwrap().count()
    }

    /// Counts the complete layers, without the empty one that every store has.
    pub(crate) fn pulled_layers(&self) -> usize {
        self.count("layers") - 1
    }
}

pub(crate) trait Name {
    fn parse_name(&self) -> Reference;
}

impl Name for str {
    fn parse_name(&self) -> Reference {
        Reference::parse(self).unwrap()
    }
}

/// Steps as `docker pull` shows them.
pub(crate) fn steps(steps: &[Step]) -> String {
    let shown = steps.iter().map(|step| match &step.id {
        Some(id) => format!("{id}: {}", step.status),
        None => step.status.clone(),
    });
    shown.collect::<Vec<_>>().join("\n")
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// A layer with one file of the given size, which does not compress.
pub(crate) fn layer(name: &str, size: usize) -> Vec<u8> {
    let mut seed = size as u64 + 1;
    let content: Vec<u8> = std::iter::repeat_with(|| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as u8
    })
    .take(size)
    .collect();
    let mut tar = vec![0; 512];
    tar[..name.len()].copy_from_slice(name.as_bytes());
    tar[100..107].copy_from_slice(b"0000644");
    tar[108..115].copy_from_slice(b"0000000");
    tar[116..123].copy_from_slice(b"0000000");
    tar[124..135].copy_from_slice(format!("{size:011o}").as_bytes());
    tar[136..147].copy_from_slice(b"00000000000");
    tar[156] = b'0';
    tar[257..265].copy_from_slice(b"ustar\x0000");
    tar[148..156].copy_from_slice(b"        ");
    let sum: u32 = tar.iter().map(|b| u32::from(*b)).sum();
    tar[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    tar.extend_from_slice(&content);
    tar.resize(tar.len().next_multiple_of(512) + 1024, 0);
    tar
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

pub(crate) fn config(architecture: &str, layers: &[Vec<u8>]) -> Vec<u8> {
    let diff_ids: Vec<String> = layers.iter().map(|l| digest(l)).collect();
    let config = json!({ "architecture": architecture, "os": "linux", "config": {},
        "rootfs": { "type": "layers", "diff_ids": diff_ids } });
    config.to_string().into_bytes()
}
