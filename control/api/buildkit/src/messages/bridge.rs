//! The messages of `moby.buildkit.v1.frontend.LLBBridge`, and the build graphs that they carry.

use super::{Empty, Name};
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// How the source of an operation begins if it is an image.
pub(crate) const IMAGE_SCHEME: &str = "docker-image://";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Pong {
    #[prost(message, repeated, tag = "1")]
    pub(crate) bridge_capabilities: Vec<Capability>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) graph_capabilities: Vec<Capability>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Capability {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(bool, tag = "2")]
    pub(crate) enabled: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BridgeRequest {
    #[prost(message, optional, tag = "1")]
    pub(crate) definition: Option<Definition>,
    #[prost(string, tag = "2")]
    pub(crate) frontend: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(crate) options: BTreeMap<String, String>,
    #[prost(btree_map = "string, message", tag = "13")]
    pub(crate) inputs: BTreeMap<String, Definition>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BridgeResponse {
    #[prost(message, optional, tag = "3")]
    pub(crate) result: Option<BridgeResult>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BridgeResult {
    #[prost(message, optional, tag = "3")]
    pub(crate) reference: Option<Reference>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Reference {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) definition: Option<Definition>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReturnRequest {
    #[prost(message, optional, tag = "2")]
    pub(crate) error: Option<ReturnedError>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReturnedError {
    #[prost(string, tag = "2")]
    pub(crate) message: String,
}

/// A build graph. Its last operation only points to the result.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Definition {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub(crate) operations: Vec<Vec<u8>>,
    #[prost(btree_map = "string, message", tag = "2")]
    pub(crate) metadata: BTreeMap<String, Empty>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Operation {
    #[prost(message, repeated, tag = "1")]
    pub(crate) inputs: Vec<Name>,
    #[prost(message, optional, tag = "3")]
    pub(crate) source: Option<Name>,
}

impl Definition {
    /// The graph that stands for a built image. Bake passes it to the targets that depend on the image.
    pub(crate) fn of_image(id: &str) -> Definition {
        let source = Some(Name { name: format!("{IMAGE_SCHEME}{id}") });
        let image = Operation { inputs: Vec::new(), source }.encode_to_vec();
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&image)));
        let last = Operation { inputs: vec![Name { name: digest.clone() }], source: None };
        let metadata = BTreeMap::from([(digest, Empty {})]);
        Definition { operations: vec![image, last.encode_to_vec()], metadata }
    }

    /// The image, if the graph has nothing else.
    pub(crate) fn image(&self) -> Option<String> {
        let [first, _last] = &self.operations[..] else { return None };
        let source = Operation::decode(&first[..]).ok()?.source?;
        source.name.strip_prefix(IMAGE_SCHEME).map(str::to_owned)
    }
}
