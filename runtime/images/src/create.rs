//! Images that are made on this node: from what a container has written (`docker commit`), and from
//! a file system in a tar (`docker import`).

use std::io::{self, BufWriter, Read};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use chrono::{SecondsFormat, Utc};
use serde_json::{Map, Value, json};

use crate::cancel::Cancel;
use crate::configuration::host_architecture;
use crate::error::{ImageError, IoContext};
use crate::intake::{Intake, NewImage};
use crate::reference::Reference;
use crate::snapshot::Snapshot;
use crate::store::ImageStore;
use crate::writes;

/// An image to be made from what a container has written.
#[derive(Debug, Clone, Default)]
pub struct Commit {
    /// The container's id.
    pub container: String,
    /// Id of the image that the container was created from.
    pub parent: String,
    /// The new image's `config`.
    pub config: Value,
    /// The container's command, for the image's history.
    pub created_by: String,
    /// Who made it.
    pub author: String,
    /// What was changed.
    pub comment: String,
    /// The new image's name.
    pub name: Option<Reference>,
}

/// An image to be made from a file system in a tar.
#[derive(Debug, Clone, Default)]
pub struct Import {
    /// Its `config`.
    pub config: Value,
    /// Architecture by Go's name; empty for this host's.
    pub architecture: String,
    /// Variant of the architecture, such as `v7`; empty if there is only one.
    pub variant: String,
    /// Where it comes from.
    pub comment: String,
    /// Its name.
    pub name: Option<Reference>,
}

impl ImageStore {
    /// Makes an image from what a container has written, and returns its id. The container should
    /// not write meanwhile.
    pub fn commit_container(&self, commit: &Commit) -> Result<String, ImageError> {
        let parent = self.resolve_held(&commit.parent)?;
        let intake = Intake::new(self, Cancel::default());
        for layer in &parent.layers {
            if intake.has_layer(layer)?.is_none() {
                return Err(ImageError::NotFound { reference: parent.id });
            }
        }
        let snapshot = Snapshot::new(&self.directory("snapshots"), &commit.container)?;
        let what = format!("the writes of container {}", commit.container);
        let layer = add_directory(&intake, &snapshot.upper(), &what)?;
        let config = committed(&parent.config_json, commit, layer.as_deref(), &now());
        self.add_created(&intake, &config, commit.name.as_ref(), "create")
    }

    /// Makes an image with one layer from a tar, plain or compressed, and returns its id.
    pub fn import(
        &self,
        layer: impl Read + Send,
        import: &Import,
        cancel: &Cancel,
    ) -> Result<String, ImageError> {
        let intake = Intake::new(self, cancel.clone());
        let what = "the imported archive";
        let mut layer = intake.add_new_layer(layer, what)?;
        if let Err(ImageError::NotReproducible { .. }) = self.export_layer(&layer) {
            // The tar has a file twice. With a tar of its own, the image can be pushed.
            let files = self.layer_dir(&layer).join("diff");
            layer = add_directory(&intake, &files, what)?.unwrap_or(layer);
        }
        let config = imported(import, &layer, &now());
        self.add_created(&intake, &config, import.name.as_ref(), "import")
    }

    fn add_created(
        &self,
        intake: &Intake<&ImageStore>,
        config: &Value,
        name: Option<&Reference>,
        action: &str,
    ) -> Result<String, ImageError> {
        let new = NewImage {
            config_json: config.to_string().into_bytes(),
            names: name.cloned().into_iter().collect(),
            ..NewImage::default()
        };
        let id = intake.finish(vec![new])?.swap_remove(0).id;
        self.publish(action, &id, &id);
        if let Some(name) = name {
            // It has the name already, and gets the time of it.
            self.tag(&id, &name.to_string())?;
        }
        Ok(id)
    }
}

/// Adds the files of a directory in overlayfs form as a layer, and returns its digest. `None` if
/// the directory is empty or missing.
fn add_directory(
    intake: &Intake<&ImageStore>,
    directory: &Path,
    what: &str,
) -> Result<Option<String>, ImageError> {
    if !directory.exists() {
        return Ok(None);
    }
    let (reader, writer) = io::pipe().at("create a pipe for", directory)?;
    thread::scope(|scope| {
        let writing = scope.spawn(move || writes::write(directory, BufWriter::new(writer)));
        let added = intake.add_new_layer(reader, what);
        let written = writing.join().unwrap_or_else(|panic| resume_unwind(panic));
        match (written, added) {
            // The writer failed because the layer was refused.
            (Err(e), Err(cause)) if e.kind() == io::ErrorKind::BrokenPipe => Err(cause),
            (written, added) => {
                let entries = written.at("read", directory)?;
                added.map(|layer| (entries > 0).then_some(layer))
            }
        }
    })
}

/// The configuration of an image with one more layer than `parent`. Without a new layer only the
/// configuration differs.
fn committed(parent: &Value, commit: &Commit, layer: Option<&str>, created: &str) -> Value {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut layers = list(&parent["rootfs"]["diff_ids"]);
    layers.extend(layer.map(Value::from));
    let mut step = json!({ "created": created, "created_by": commit.created_by });
    let texts = [("author", &commit.author), ("comment", &commit.comment)];
    for (key, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        step[key] = json!(text);
    }
    if layer.is_none() {
        step["empty_layer"] = true.into();
    }
    let mut history = list(&parent["history"]);
    history.push(step);
    let mut config = platform_of(parent);
    config.extend([
        ("created".to_owned(), created.into()),
        ("container".to_owned(), commit.container.as_str().into()),
        ("parent".to_owned(), commit.parent.as_str().into()),
        ("config".to_owned(), commit.config.clone()),
        ("rootfs".to_owned(), json!({ "type": "layers", "diff_ids": layers })),
        ("history".to_owned(), history.into()),
    ]);
    if !commit.author.is_empty() {
        config.insert("author".to_owned(), commit.author.as_str().into());
    }
    config.into()
}

/// The fields of a configuration that say where the image runs.
fn platform_of(parent: &Value) -> Map<String, Value> {
    let keys = ["architecture", "variant", "os", "os.version", "os.features"];
    let given = keys.into_iter().filter_map(|key| Some((key, parent.get(key)?)));
    let given = given.filter(|(_, value)| !value.is_null());
    given.map(|(key, value)| (key.to_owned(), value.clone())).collect()
}

/// The configuration of an image with one imported layer.
fn imported(import: &Import, layer: &str, created: &str) -> Value {
    let architecture = match import.architecture.as_str() {
        "" => host_architecture(),
        architecture => architecture.to_owned(),
    };
    let mut config = json!({
        "architecture": architecture,
        "os": "linux",
        "created": created,
        "comment": import.comment,
        "config": import.config,
        "rootfs": { "type": "layers", "diff_ids": [layer] },
        "history": [{ "created": created, "comment": import.comment }],
    });
    if !import.variant.is_empty() {
        config["variant"] = import.variant.as_str().into();
    }
    config
}

/// The present time, RFC 3339.
pub(crate) fn now() -> String {
    Utc::now().to_rfc3339_opts(SecondsFormat::Nanos, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_committed_image_has_its_parent_s_platform_layers_and_history() {
        let parent = json!({
            "architecture": "arm", "variant": "v7", "os": "linux", "os.version": null,
            "author": "them", "rootfs": { "diff_ids": ["a"] }, "history": [{ "created_by": "x" }],
        });
        let commit = Commit {
            container: "c".to_owned(),
            parent: "p".to_owned(),
            config: json!({ "Cmd": ["run"] }),
            created_by: "sh".to_owned(),
            comment: "why".to_owned(),
            ..Commit::default()
        };
        let one = committed(&parent, &commit, Some("b"), "now");
        let step = json!({ "created": "now", "created_by": "sh", "comment": "why" });
        let expected = json!({
            "architecture": "arm", "variant": "v7", "os": "linux", "created": "now",
            "container": "c", "parent": "p", "config": { "Cmd": ["run"] },
            "rootfs": { "type": "layers", "diff_ids": ["a", "b"] },
            "history": [{ "created_by": "x" }, step],
        });
        assert_eq!(one, expected);
        let none = committed(&parent, &commit, None, "now");
        assert_eq!(none["rootfs"]["diff_ids"], json!(["a"]));
        assert_eq!(none["history"][1]["empty_layer"], true);
    }
}
