//! Bundle files. Pure, apart from reading and writing them.
//!
//! A bundle is JSON in the format of Docker 1.12, which knows little of a service: its image,
//! command, environment, ports and networks. The field `Stack` has everything else. Docker ignores
//! it.
//!
//! A bundle with images is a tar. It has the JSON first, in [`ENTRY`], and then the images as an OCI
//! layout. So the rest of the file is what a daemon loads.

use crate::{
    error::{CliError, CliResult},
    text::{at, list},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shoal_stackfile::{OWN, Stack};
use std::{collections::BTreeMap, fs::Permissions, io, os::unix::fs::PermissionsExt, path::Path};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncWriteExt},
};

/// Docker's version of the format.
const VERSION: &str = "0.1";
/// Name of the bundle in a tar.
const ENTRY: &str = "bundle.json";
/// Bytes of a tar's header. Contents are padded to a multiple of it.
const BLOCK: usize = 512;
/// Largest bundle without its images.
const MAX_JSON: u64 = 64 << 20;

/// A bundle.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Bundle {
    pub(crate) version: String,
    pub(crate) services: BTreeMap<String, Service>,
    /// The whole stack. `None` in a bundle of another program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stack: Option<Stack>,
    /// Ids of the images in the file, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) images: BTreeMap<String, String>,
}

/// A service as Docker 1.12 describes it.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Service {
    /// Image with its digest.
    pub(crate) image: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) command: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) args: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) env: Vec<String>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) labels: Map<String, Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ports: Vec<Port>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) working_dir: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) networks: Vec<String>,
}

/// A port of a container. Docker 1.12 publishes it at any free one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Port {
    pub(crate) protocol: String,
    pub(crate) port: u16,
}

impl Bundle {
    /// A bundle of a stack whose images have digests.
    pub(crate) fn new(stack: Stack, images: BTreeMap<String, String>) -> Bundle {
        let services = stack.services.iter();
        let services = services.map(|(name, spec)| (name.clone(), Service::of(spec)));
        Bundle {
            version: VERSION.to_owned(),
            services: services.collect(),
            images,
            stack: Some(stack),
        }
    }

    /// The stack to deploy, with the images that the services name.
    pub(crate) fn into_stack(self) -> Result<Stack, String> {
        if self.version != VERSION {
            return Err(format!("unsupported bundle version {:?}", self.version));
        }
        let mut stack = self.stack.unwrap_or_default();
        for (name, service) in self.services {
            // With images in the file, their ids are compared in place of digests.
            let tag = crate::text::image(&service.image).to_owned();
            let image = if self.images.contains_key(&tag) { tag } else { service.image.clone() };
            if !image.contains("@sha256:") && !self.images.contains_key(&image) {
                return Err(format!(
                    "service {name}: the image {image} has no digest, so it may have changed \
                     since the bundle was created"
                ));
            }
            let spec = stack.services.entry(name.clone()).or_insert_with(|| service.spec(&name));
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = image.into();
            for attachment in list(spec, "/TaskTemplate/Networks") {
                let target = at(attachment, "/Target");
                if let Some(own) = target.strip_prefix(OWN) {
                    let network = json!({ "Name": target, "Driver": "overlay" });
                    stack.networks.entry(own.to_owned()).or_insert(network);
                }
            }
        }
        Ok(stack)
    }
}

impl Service {
    fn of(spec: &Value) -> Service {
        let container = &spec["TaskTemplate"]["ContainerSpec"];
        let texts = |value: &Value| {
            let texts = value.as_array().into_iter().flatten().filter_map(Value::as_str);
            texts.map(str::to_owned).collect::<Vec<_>>()
        };
        let port = |port: &Value| {
            let number = port["TargetPort"].as_u64().and_then(|port| u16::try_from(port).ok())?;
            Some(Port { protocol: at(port, "/Protocol").to_owned(), port: number })
        };
        let networks = list(spec, "/TaskTemplate/Networks").iter();
        let networks = networks.map(|network| at(network, "/Target").trim_start_matches(OWN));
        Service {
            image: at(container, "/Image").to_owned(),
            command: texts(&container["Command"]),
            args: texts(&container["Args"]),
            env: texts(&container["Env"]),
            labels: spec["Labels"].as_object().cloned().unwrap_or_default(),
            ports: list(spec, "/EndpointSpec/Ports").iter().filter_map(port).collect(),
            working_dir: container["Dir"].as_str().map(str::to_owned),
            user: container["User"].as_str().map(str::to_owned),
            networks: networks.map(str::to_owned).collect(),
        }
    }

    /// The specification that Docker 1.12 creates.
    fn spec(&self, name: &str) -> Value {
        let port = |port: &Port| json!({ "Protocol": port.protocol, "TargetPort": port.port });
        let attach =
            |network: &String| json!({ "Target": format!("{OWN}{network}"), "Aliases": [name] });
        let mut container = json!({ "Env": self.env });
        for (field, value) in [("Command", &self.command), ("Args", &self.args)] {
            if !value.is_empty() {
                container[field] = json!(value);
            }
        }
        for (field, value) in [("Dir", &self.working_dir), ("User", &self.user)] {
            if let Some(value) = value {
                container[field] = value.as_str().into();
            }
        }
        json!({
            "Labels": self.labels,
            "TaskTemplate": {
                "ContainerSpec": container,
                "Networks": self.networks.iter().map(attach).collect::<Vec<_>>(),
            },
            "Mode": { "Replicated": { "Replicas": 1 } },
            "EndpointSpec": { "Ports": self.ports.iter().map(port).collect::<Vec<_>>() },
        })
    }
}

/// Writes a bundle. `images` is an archive of the images, if they are to be in it.
pub(crate) async fn write(
    path: &Path,
    bundle: &Bundle,
    images: Option<impl Stream<Item = io::Result<Bytes>>>,
) -> CliResult<()> {
    let failed = |e: io::Error| CliError::io(format!("write {}", path.display()), e);
    let mut json = serde_json::to_vec_pretty(bundle).map_err(|e| failed(e.into()))?;
    json.push(b'\n');
    let mut file = create_private(path).await.map_err(failed)?;
    let Some(images) = images else {
        file.write_all(&json).await.map_err(failed)?;
        return finish(file).await.map_err(failed);
    };
    file.write_all(&header(json.len()).map_err(failed)?).await.map_err(failed)?;
    json.resize(json.len().next_multiple_of(BLOCK), 0);
    file.write_all(&json).await.map_err(failed)?;
    let mut images = std::pin::pin!(images);
    while let Some(chunk) = images.next().await {
        file.write_all(&chunk.map_err(failed)?).await.map_err(failed)?;
    }
    finish(file).await.map_err(failed)
}

/// Creates or empties a file that only its owner may read: a bundle has the values of variables.
async fn create_private(path: &Path) -> io::Result<File> {
    let file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path).await?;
    if file.metadata().await?.is_file() {
        file.set_permissions(Permissions::from_mode(0o600)).await?;
    }
    Ok(file)
}

/// Waits until a file is on the disk. Only `flush` reports a failure of the last write.
async fn finish(mut file: File) -> io::Result<()> {
    file.flush().await?;
    file.sync_all().await
}

/// The header of the bundle in a tar.
fn header(length: usize) -> io::Result<[u8; BLOCK]> {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_path(ENTRY)?;
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(length as u64);
    header.set_cksum();
    Ok(*header.as_bytes())
}

/// Reads a bundle, and returns the rest of the file: the archive of its images.
pub(crate) async fn read(path: &Path) -> CliResult<(Bundle, File)> {
    let failed = |e: io::Error| CliError::io(format!("read {}", path.display()), e);
    let wrong =
        |reason: String| CliError::io(format!("{} is not a bundle", path.display()), reason);
    let mut file = File::open(path).await.map_err(failed)?;
    let mut json = Vec::new();
    (&mut file).take(BLOCK as u64).read_to_end(&mut json).await.map_err(failed)?;
    let length = match json.first_chunk::<BLOCK>() {
        Some(block) if block.starts_with(ENTRY.as_bytes()) => {
            let length = tar::Header::from_byte_slice(block).entry_size().map_err(failed)?;
            json.clear();
            length
        }
        _ => MAX_JSON,
    };
    if length > MAX_JSON {
        return Err(wrong(format!("its description has {length} bytes")));
    }
    let padded = length.next_multiple_of(BLOCK as u64);
    (&mut file).take(padded).read_to_end(&mut json).await.map_err(failed)?;
    json.truncate(usize::try_from(length).unwrap_or(usize::MAX));
    let bundle = serde_json::from_slice(&json).map_err(|e| wrong(e.to_string()))?;
    Ok((bundle, file))
}

#[cfg(test)]
mod tests;
