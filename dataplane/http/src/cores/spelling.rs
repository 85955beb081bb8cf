//! The capitals in the names of a request's headers, which hyper forgets and some servers mind.
use http::header::*;

/// Names of one request whose spelling is kept, since each is compared with all that are written.
const MAX_NAMES: usize = 256;

/// The names that do not have a capital at each word and nowhere else.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Spelling {
    /// Each name after its length.
    names: Vec<u8>,
    count: usize,
}

impl Spelling {
    pub(crate) fn clear(&mut self) {
        self.names.clear();
        self.count = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Looks at the name in a line of a head.
    pub(crate) fn note(&mut self, line: &[u8]) {
        let (mut length, mut begins_word, mut is_unusual) = (0, true, false);
        for byte in line.iter().take_while(|byte| **byte != b':') {
            is_unusual |=
                if begins_word { byte.is_ascii_lowercase() } else { byte.is_ascii_uppercase() };
            begins_word = *byte == b'-';
            length += 1;
        }
        if is_unusual
            && self.count < MAX_NAMES
            && let Ok(short) = u8::try_from(length)
        {
            self.names.push(short);
            self.names.extend_from_slice(&line[..length]);
            self.count += 1;
        }
    }

    /// The same without this name. `None` if it does not have it.
    pub(crate) fn without(&self, set: &HeaderName) -> Option<Spelling> {
        let is_set = |name: &[u8]| name.eq_ignore_ascii_case(set.as_ref());
        self.all().any(is_set).then(|| {
            let mut others = Spelling::default();
            self.all().filter(|name| !is_set(name)).for_each(|name| others.note(name));
            others
        })
    }

    fn all(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.names[..];
        std::iter::from_fn(move || {
            let length = *rest.split_off_first()?;
            rest.split_off(..usize::from(length))
        })
    }
}

/// Writes a name as it was sent, or else with a capital at each word. Those of a WebSocket are always
/// as in RFC 6455, since a proxy before this one may have changed them.
pub(crate) fn write(bytes: &mut Vec<u8>, name: &HeaderName, sent: Option<&Spelling>) {
    let lower = name.as_str().as_bytes();
    let known: Option<&[u8]> = match *name {
        SEC_WEBSOCKET_ACCEPT => Some(b"Sec-WebSocket-Accept"),
        SEC_WEBSOCKET_EXTENSIONS => Some(b"Sec-WebSocket-Extensions"),
        SEC_WEBSOCKET_KEY => Some(b"Sec-WebSocket-Key"),
        SEC_WEBSOCKET_PROTOCOL => Some(b"Sec-WebSocket-Protocol"),
        SEC_WEBSOCKET_VERSION => Some(b"Sec-WebSocket-Version"),
        _ => sent.and_then(|sent| sent.all().find(|own| own.eq_ignore_ascii_case(lower))),
    };
    if let Some(known) = known {
        return bytes.extend_from_slice(known);
    }
    let start = bytes.len();
    bytes.extend_from_slice(lower);
    let mut begins_word = true;
    for byte in &mut bytes[start..] {
        if begins_word {
            byte.make_ascii_uppercase();
        }
        begins_word = *byte == b'-';
    }
}
