//! The short form of ids.

/// Characters of an id that Docker shows, and uses as a container's host name.
pub const SHORT_ID: usize = 12;

/// The beginning of an id, or of a digest without its algorithm.
pub fn short_id(id: &str) -> &str {
    let id = id.strip_prefix("sha256:").unwrap_or(id);
    id.get(..SHORT_ID).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_digests_are_cut_as_by_docker() {
        assert_eq!(short_id("0123456789abcdef"), "0123456789ab");
        assert_eq!(short_id("sha256:0123456789abcdef"), "0123456789ab");
        assert_eq!(short_id("web"), "web");
    }
}
