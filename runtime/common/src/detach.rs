//! The keys that detach a client from a terminal (`--detach-keys`). Pure.

/// Docker's default: ctrl-p, ctrl-q.
const DEFAULT: [u8; 2] = [16, 17];

/// Finds the detach keys in what a client types.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DetachKeys {
    keys: Vec<u8>,
    /// Received bytes that may be the first of the keys. The process gets them only if other bytes
    /// follow.
    held: Vec<u8>,
}

impl Default for DetachKeys {
    fn default() -> DetachKeys {
        DetachKeys { keys: DEFAULT.to_vec(), held: Vec::new() }
    }
}

impl DetachKeys {
    /// Parses keys such as `ctrl-a,x`: single characters, `ctrl-` with a letter or one of
    /// `@[\]^_`, and `DEL`, separated by commas. Without any, Docker's default applies.
    ///
    /// # Errors
    /// In Docker's words, if a key has none of these forms.
    pub fn parse(text: Option<&str>) -> Result<DetachKeys, String> {
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            return Ok(DetachKeys::default());
        };
        let keys = text.split(',').map(code).collect::<Option<Vec<u8>>>();
        let invalid = || format!("Invalid detach keys ({text}) provided");
        Ok(DetachKeys { keys: keys.ok_or_else(invalid)?, held: Vec::new() })
    }

    /// The bytes that a terminal sends for the keys.
    pub fn codes(&self) -> &[u8] {
        &self.keys
    }

    /// Takes received bytes. Returns those for the process, and whether the client has detached:
    /// what it sent after the keys is dropped.
    pub fn filter(&mut self, received: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(self.held.len() + received.len());
        for byte in received {
            self.held.push(*byte);
            while !self.keys.starts_with(&self.held) {
                passed.push(self.held.remove(0));
            }
            if self.held.len() == self.keys.len() {
                return (passed, true);
            }
        }
        (passed, false)
    }
}

/// The byte that a terminal sends for a key.
fn code(key: &str) -> Option<u8> {
    match key.as_bytes() {
        [byte] => Some(*byte),
        b"DEL" => Some(127),
        [b'c', b't', b'r', b'l', b'-', letter @ (b'@' | b'a'..=b'z' | b'['..=b'_')] => {
            Some(letter & 0x1f)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the process gets of these reads, and whether the client has detached.
    fn typed(keys: &str, reads: &[&str]) -> (String, bool) {
        let mut keys = DetachKeys::parse(Some(keys)).unwrap();
        let (mut passed, mut detached) = (Vec::new(), false);
        for read in reads {
            assert!(!detached, "nothing is read after the keys");
            let (bytes, end) = keys.filter(read.as_bytes());
            passed.extend(bytes);
            detached = end;
        }
        (String::from_utf8(passed).unwrap(), detached)
    }

    #[test]
    fn names_of_keys_are_docker_s() {
        let codes = |text| DetachKeys::parse(text).map(|keys| keys.keys);
        assert_eq!(codes(None), Ok(vec![16, 17]));
        assert_eq!(codes(Some("")), Ok(vec![16, 17]));
        assert_eq!(codes(Some("ctrl-a,x,DEL,ctrl-@")), Ok(vec![1, b'x', 127, 0]));
        assert_eq!(codes(Some("ctrl-[,ctrl-\\,ctrl-],ctrl-^,ctrl-_")), Ok((27..=31).collect()));
        for wrong in ["ctrl-A", "ctrl-", "ctrl-aa", "xy", "a,", "é"] {
            let refusal = codes(Some(wrong)).unwrap_err();
            assert_eq!(refusal, format!("Invalid detach keys ({wrong}) provided"));
        }
    }

    #[test]
    fn the_keys_detach_however_they_are_split_and_the_process_does_not_get_them() {
        for reads in [&["lsab"][..], &["ls", "ab"], &["lsa", "b"], &["l", "s", "a", "b"]] {
            assert_eq!(typed("a,b", reads), ("ls".to_owned(), true), "{reads:?}");
        }
        assert_eq!(typed("a,b", &["xabrest"]), ("x".to_owned(), true));
    }

    #[test]
    fn a_part_of_the_keys_is_for_the_process() {
        assert_eq!(typed("a,b", &["a", "c"]), ("ac".to_owned(), false));
        assert_eq!(typed("a,b", &["aab"]), ("a".to_owned(), true));
        assert_eq!(typed("a,a,b", &["aa", "ab"]), ("a".to_owned(), true));
        assert_eq!(typed("a,b", &["xa"]), ("x".to_owned(), false), "the next key decides");
    }
}
