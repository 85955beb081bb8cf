//! Copies images between the node's store and Buildah's, without the layers that the other one has.
//!
//! Both ways lead through a directory of blobs. Buildah does not read a blob whose layer it has, and
//! does not write one whose file exists.

use crate::{
    buildah::Buildah,
    cache::{self, Contents},
    error::{BuildError, IoContext},
    options::Options,
    places::{Places, private_directory, remove},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use shoal_images::{Cancel, ImageError, ImageStore, Intake, NewImage, in_own_thread};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
    sync::Arc,
};

/// Docker's formats, as OCI's have no `HEALTHCHECK`, `SHELL` and `ONBUILD`.
const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar";
/// Bytes of a layer that are written at once.
const BUFFER: usize = 256 << 10;

pub(crate) struct Transfer<'a> {
    pub(crate) images: &'a Arc<ImageStore>,
    pub(crate) places: &'a Places,
    pub(crate) buildah: &'a Buildah<'a>,
    /// Buildah's working directory.
    pub(crate) directory: &'a Path,
    pub(crate) cancel: &'a Cancel,
}

impl Transfer<'_> {
    /// Gives Buildah an image of the node, unless it has it. Returns its id there.
    pub(crate) async fn import(&self, image: &str) -> Result<String, BuildError> {
        let (images, places, cancel) =
            (self.images.clone(), self.places.clone(), self.cancel.clone());
        let (image, directory) = (image.to_owned(), self.directory.join("base"));
        let write = move || {
            let config = with_history(images.configuration(&image)?)?;
            let id = hex::encode(Sha256::digest(&config));
            let contents = Contents::read(&places)?;
            let is_new = !contents.has_image(&id);
            if is_new {
                write_base(&images, &config, &id, &contents, &directory, &cancel)?;
            }
            Ok::<_, BuildError>((id, is_new))
        };
        let (id, is_new) = in_own_thread(write).await?;
        if is_new {
            self.buildah.run("pull", &["--quiet", "dir:base"]).await?;
            let directory = self.directory.join("base");
            in_own_thread(move || remove(&directory)).await?;
        }
        Ok(id)
    }

    /// Adds an image of Buildah to the node's store, with its names. Returns its id there.
    pub(crate) async fn export(
        &self,
        id: &str,
        is_base: bool,
        start_interval: Option<i64>,
        options: &Options,
    ) -> Result<String, BuildError> {
        let mut config_json = cache::configuration(self.places, id)?;
        let mut config = parse(&config_json)?;
        if let Some(interval) = start_interval {
            config["config"]["Healthcheck"]["StartInterval"] = interval.into();
        }
        let layers = diff_ids(&config);
        if !is_base || !options.labels.is_empty() {
            config_json = finished(config, &options.labels).to_string().into_bytes();
        }
        let intake = Intake::new(self.images.clone(), self.cancel.clone());
        let result = self.directory.join("result");
        let blobs = result.join("blobs/sha256");
        private_directory(&blobs)?;
        let mut missing = Vec::new();
        for (index, layer) in layers.into_iter().enumerate() {
            match intake.has_layer(&layer)? {
                Some(_) => fs::write(blobs.join(hex_of(&layer)), "").at("write to", &blobs)?,
                None => missing.push((index, layer)),
            }
        }
        if !missing.is_empty() {
            // Some versions compress whatever they are told. This is the fastest way to.
            let fast = ["--compression-format=zstd", "--compression-level=1"];
            self.buildah.run("push", &["--quiet", fast[0], fast[1], id, "oci:result"]).await?;
        }
        let (images, names) = (self.images.clone(), options.tags.clone());
        let store = move || {
            let blob = |it: &Value| blobs.join(hex_of(it["digest"].as_str().unwrap_or_default()));
            let read = |path: &Path| parse(&fs::read(path).at("read", path)?);
            for (index, layer) in missing {
                let manifest = read(&blob(&read(&result.join("index.json"))?["manifests"][0]))?;
                let path = blob(&manifest["layers"][index]);
                let file = File::open(&path).at("open", &path)?;
                intake.add_layer(&layer, file, &format!("layer {layer}"))?;
            }
            // What is deleted before the sync need not be written to the disk.
            remove(&result)?;
            let image = NewImage { config_json, names: names.clone(), ..NewImage::default() };
            let id = intake.finish_early(vec![image])?.remove(0).id;
            images.sync()?;
            images.publish("create", &id, &id);
            // For the events and the time of tagging, which clients look at.
            names.iter().try_for_each(|name| images.tag(&id, &name.to_string()))?;
            Ok(id)
        };
        in_own_thread(store).await
    }
}

/// Writes an image in the form of Buildah's transport `dir`.
fn write_base(
    images: &ImageStore,
    config: &[u8],
    id: &str,
    contents: &Contents,
    directory: &Path,
    cancel: &Cancel,
) -> Result<(), BuildError> {
    private_directory(directory)?;
    let (pins, mut layers) = (Intake::new(images, cancel.clone()), Vec::new());
    for layer in diff_ids(&parse(config)?) {
        pins.has_layer(&layer)?;
        let (mut tar, path) = (images.export_layer(&layer)?, directory.join(hex_of(&layer)));
        layers.push(json!({ "mediaType": LAYER, "digest": layer, "size": tar.size() }));
        if cancel.is_cancelled() {
            return Err(ImageError::Cancelled.into());
        }
        if !contents.has_layer(&layer) {
            let mut file =
                BufWriter::with_capacity(BUFFER, File::create(&path).at("create", &path)?);
            io::copy(&mut tar, &mut file).and_then(|_| file.flush()).at("write", &path)?;
        }
    }
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": { "mediaType": CONFIG, "digest": format!("sha256:{id}"), "size": config.len() },
        "layers": layers,
    });
    fs::write(directory.join(id), config).at("write to", directory)?;
    fs::write(directory.join("manifest.json"), manifest.to_string()).at("write to", directory)
}

/// Buildah finds steps in its cache by the history of images, which must have a dated entry for each
/// layer. Images of some tools have none.
fn with_history(bytes: Vec<u8>) -> Result<Vec<u8>, BuildError> {
    let mut config = parse(&bytes)?;
    let (layers, history) = (diff_ids(&config).len(), config["history"].as_array());
    let steps = || history.into_iter().flatten();
    if steps().filter(|step| step["empty_layer"] != true).count() == layers
        && steps().all(|step| step["created"].is_string())
    {
        return Ok(bytes);
    }
    let created = config["created"].as_str().unwrap_or("1970-01-01T00:00:00Z");
    // The id keeps apart bases that differ only in their settings.
    let comment = format!("layer of sha256:{}", hex::encode(Sha256::digest(&bytes)));
    config["history"] = vec![json!({ "created": created, "comment": comment }); layers].into();
    Ok(config.to_string().into_bytes())
}

/// A configuration with the client's labels, and without what names Buildah's containers and cache.
/// Labels are set here, so that they are plain text and need no step.
fn finished(mut config: Value, labels: &BTreeMap<String, String>) -> Value {
    if let Some(fields) = config.as_object_mut() {
        fields.retain(|key, _| !["container", "container_config", "parent"].contains(&&**key));
    }
    config["config"]["Hostname"] = "".into();
    for (name, value) in labels {
        config["config"]["Labels"][name] = value.as_str().into();
    }
    config
}

fn parse(json: &[u8]) -> Result<Value, BuildError> {
    serde_json::from_slice(json).at("read", Path::new("an image's description"))
}

fn diff_ids(config: &Value) -> Vec<String> {
    let ids = config["rootfs"]["diff_ids"].as_array().into_iter().flatten();
    ids.filter_map(|id| id.as_str().map(str::to_owned)).collect()
}

fn hex_of(digest: &str) -> &str {
    digest.trim_start_matches("sha256:")
}
