//! The header in front of a relayed datagram.
//!
//! ```text
//!  0      1          5       6         10        20
//!  │ type │ sender   │ flags │ other   │ token   │ sealed datagram
//! ```
//!
//! The low half of byte 5 is zero, which steers the datagram to the engine's first worker.

use crate::{Member, key::TOKEN};

/// Bytes of the header. Over IPv4, it fits into the room that the overlay's MTU leaves for IPv6.
pub const FRAME_HEADER: usize = 20;

pub(crate) const TO_RELAY: u8 = 0x51;
pub(crate) const FROM_RELAY: u8 = 0x52;

const UNFRAGMENTED: u8 = 0x10;
const FROM_STREAM: u8 = 0x20;

/// The header of a datagram on its way to or from a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub(crate) is_to_relay: bool,
    /// The node that sent this frame: the origin or the relay.
    pub(crate) sender: Member,
    /// The destination of a frame to a relay, or the origin of a frame from a relay.
    pub(crate) other: Member,
    /// Whether the datagram measures the path MTU, so that the relay must not fragment it either.
    pub is_unfragmented: bool,
    /// Whether the relay received the datagram over TLS.
    pub(crate) is_from_stream: bool,
    /// The token of the sender and the receiver of this frame.
    pub(crate) token: [u8; TOKEN],
}

impl FrameHeader {
    /// The bytes on the wire.
    pub fn encode(&self) -> [u8; FRAME_HEADER] {
        let mut bytes = [0; FRAME_HEADER];
        bytes[0] = if self.is_to_relay { TO_RELAY } else { FROM_RELAY };
        bytes[1..5].copy_from_slice(&self.sender.0.octets());
        if self.is_unfragmented {
            bytes[5] |= UNFRAGMENTED;
        }
        if self.is_from_stream {
            bytes[5] |= FROM_STREAM;
        }
        bytes[6..10].copy_from_slice(&self.other.0.octets());
        bytes[10..].copy_from_slice(&self.token);
        bytes
    }

    pub(crate) fn parse(datagram: &[u8]) -> Option<FrameHeader> {
        let bytes: &[u8; FRAME_HEADER] = datagram.first_chunk()?;
        let member = |at: usize| Some(Member((*bytes[at..].first_chunk::<4>()?).into()));
        Some(FrameHeader {
            is_to_relay: bytes[0] == TO_RELAY,
            sender: member(1)?,
            other: member(6)?,
            is_unfragmented: bytes[5] & UNFRAGMENTED != 0,
            is_from_stream: bytes[5] & FROM_STREAM != 0,
            token: *bytes.last_chunk()?,
        })
    }
}
