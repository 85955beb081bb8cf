//! Targets with bytes that servers take and the crate `http` refuses, such as `"` in a query.
//!
//! They pass hyper masked as characters for private use. After that, rules and middlewares see them
//! percent-encoded, and a task gets them as they were sent.
use http::{Uri, request::Parts, uri::PathAndQuery};
use percent_encoding::percent_encode_byte;
use std::borrow::Cow;

/// A byte is masked as this character plus its value.
const MASKS: u32 = 0xF700;

/// Whether a target with this byte may need masks.
pub(crate) fn is_unusual(byte: u8) -> bool {
    matches!(byte, b'"' | b'#' | b'<' | b'>' | b'`' | 0x80..)
}

/// A client may send masks by itself, so none stands for a blank, a slash or a control character.
fn behind(mask: char) -> Option<u8> {
    u8::try_from(u32::from(mask).checked_sub(MASKS)?).ok().filter(|byte| is_unusual(*byte))
}

/// The target in a form that hyper takes. At a `#` in the path hyper ends it, as nginx does.
pub(crate) fn masked(target: &[u8]) -> String {
    let mask = |byte: &u8| char::from_u32(MASKS + u32::from(*byte));
    let (mut text, mut refused) = (String::new(), "<>`");
    for chunk in target.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '?' {
                refused = "#<>\"";
            }
            if refused.contains(character) || behind(character).is_some() {
                text.extend(character.encode_utf8(&mut [0; 4]).as_bytes().iter().filter_map(mask));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().filter_map(mask));
    }
    text
}

/// Replaces the masks by their bytes, or by the encodings of those that are to be encoded.
fn unmasked(text: &str, is_encoded: impl Fn(u8) -> bool) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match behind(character) {
            Some(byte) if is_encoded(byte) => bytes.extend(percent_encode_byte(byte).bytes()),
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

/// An extension of the requests that had masks.
#[derive(Clone)]
struct Sent {
    /// `None` if the task is to get that of the URI.
    path: Option<Vec<u8>>,
    /// With its `?`.
    query: Vec<u8>,
}

/// Takes the masks out of a request that hyper has read.
pub(crate) fn unmask(head: &mut Parts) {
    let text = encoded(head);
    if text.is_ascii() {
        return;
    }
    let (path, query) = text.split_at(text.find('?').unwrap_or(text.len()));
    // Some servers end the path at `#`, so that a forged mask for it would pass a guard on the rest.
    let sent =
        Sent { path: Some(unmasked(path, |byte| byte == b'#')), query: unmasked(query, |_| false) };
    let mut parts = head.uri.clone().into_parts();
    // An encoding is as long as its mask, and allowed wherever that is.
    parts.path_and_query = PathAndQuery::try_from(unmasked(text, |_| true)).ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        head.uri = uri;
        head.extensions.insert(sent);
    }
}

/// The task is to get the path of the request's URI, and not the one that was sent.
pub(crate) fn forget_path(head: &mut Parts) {
    if let Some(sent) = head.extensions.get_mut::<Sent>() {
        sent.path = None;
    }
}

/// Path and query for a server of HTTP/2.
pub(crate) fn encoded(head: &Parts) -> &str {
    head.uri.path_and_query().map_or("/", PathAndQuery::as_str)
}

/// Path and query for a server of HTTP/1.1.
pub(crate) fn as_sent(head: &Parts) -> Cow<'_, [u8]> {
    let Some(Sent { path, query }) = head.extensions.get() else {
        return encoded(head).as_bytes().into();
    };
    [path.as_deref().unwrap_or(head.uri.path().as_bytes()), query].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    fn read(text: &str) -> Parts {
        let (mut head, ()) = http::Request::get(text).body(()).unwrap().into_parts();
        unmask(&mut head);
        head
    }

    #[test]
    fn any_visible_bytes_pass_the_crate_http_and_come_back() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let bytes = (0..20).map(|_| random.random_range(b'!'..=u8::MAX));
            let bytes: Vec<u8> = bytes.filter(|byte| !b"#\x7f".contains(byte)).collect();
            let target = [b"/", &bytes[..], "?#\u{F722}".as_bytes(), &bytes].concat();
            assert_eq!(as_sent(&read(&masked(&target))), target);
        }
    }

    #[test]
    fn rules_see_encodings_and_no_mask_changes_the_shape_of_a_target() {
        let mut head = read(&format!("{}\u{F723}{}", masked(b"/<a"), masked(b"?\"\xff")));
        assert_eq!(encoded(&head), "/%3Ca%23?%22%FF");
        assert_eq!(*as_sent(&head), *b"/<a%23?\"\xff");
        forget_path(&mut head);
        assert_eq!(*as_sent(&head), *b"/%3Ca%23?\"\xff");
        let forged = "/\u{F720}\u{F70A}\u{F72F}\u{F73F}";
        assert_eq!(as_sent(&read(forged)), forged.as_bytes());
    }
}
