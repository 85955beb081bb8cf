//! The framing of netlink, for the protocols that `rtnetlink` does not speak.
use netlink_sys::Socket;
use std::{io, iter};

/// Bytes of a message's header, and the most that the kernel answers at once.
pub(crate) const HEADER: usize = 16;
const MAX_ANSWER: usize = 32 * 1024;
/// Types of messages.
const ERROR: u16 = 2;
const DONE: u16 = 3;

/// Reads until the end of a list or an acknowledgement, and passes on the body of each message before it.
pub(crate) fn read_answers(socket: &Socket, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let mut answer = Vec::with_capacity(MAX_ANSWER);
    loop {
        answer.clear();
        socket.recv(&mut answer, 0)?;
        for (kind, body) in messages(&answer) {
            match (kind, body.first_chunk().map(|code| i32::from_ne_bytes(*code))) {
                (ERROR, Some(code @ ..0)) => return Err(io::Error::from_raw_os_error(-code)),
                (ERROR | DONE, _) => return Ok(()),
                _ => each(body),
            }
        }
    }
}

/// Type and body of each netlink message in a datagram.
pub(crate) fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    iter::from_fn(move || {
        let [a, b, c, d, low, high] = *bytes.first_chunk()?;
        let length = u32::from_ne_bytes([a, b, c, d]) as usize;
        let body = bytes.get(HEADER..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([low, high]), body))
    })
}

/// The type of each attribute.
pub(crate) fn attributes(bytes: &[u8]) -> impl Iterator<Item = u16> {
    attribute_values(bytes).map(|(kind, _)| kind)
}

/// The type and the value of each attribute.
pub(crate) fn attribute_values(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    iter::from_fn(move || {
        let [a, b, low, high] = *bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b])).max(4);
        let value = bytes.get(4..length).unwrap_or_default();
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([low, high]), value))
    })
}

/// An attribute with its padding.
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len() as u16;
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
