//! The messages of a client's session.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Credentials {
    #[prost(string, tag = "1")]
    pub(crate) username: String,
    #[prost(string, tag = "2")]
    pub(crate) secret: String,
}

/// The client's verdict on a source. It has no decision if it needs more facts first.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PolicyResponse {
    #[prost(message, optional, tag = "1")]
    pub(crate) decision: Option<Decision>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Decision {
    #[prost(int32, tag = "1")]
    pub(crate) action: i32,
}

impl Decision {
    pub(crate) const ALLOW: Decision = Decision { action: 0 };
}

/// fsutil's message for both directions of a transfer.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Packet {
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(message, optional, tag = "2")]
    pub(crate) stat: Option<Stat>,
    #[prost(uint32, tag = "3")]
    pub(crate) id: u32,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) data: Vec<u8>,
}

/// Paths are declared as text, but need not be UTF-8.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Stat {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) path: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub(crate) mode: u32,
    #[prost(int64, tag = "5")]
    pub(crate) size: i64,
    #[prost(int64, tag = "6")]
    pub(crate) modified: i64,
    #[prost(bytes = "vec", tag = "7")]
    pub(crate) link: Vec<u8>,
    #[prost(message, repeated, tag = "10")]
    pub(crate) attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Attribute {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) value: Vec<u8>,
}

impl Packet {
    /// Describes the next file. One without a description ends the list.
    pub(crate) const STAT: i32 = 0;
    /// Asks for the content of the file with this position in the list.
    pub(crate) const REQUEST: i32 = 1;
    /// Has a piece of a file's content. An empty one ends the file.
    pub(crate) const DATA: i32 = 2;
    /// Ends the transfer. The client answers with the same.
    pub(crate) const FINISH: i32 = 3;
    /// Has the text of an error.
    pub(crate) const ERROR: i32 = 4;
}
