//! Sizes in options of log drivers and of the daemon.

/// A size such as `10m`, `1.5 GB` or `20MiB`, in bytes. Each unit is `unit` times the previous one:
/// 1000 for log files, 1024 for buffers, as in Docker.
pub fn size(text: &str, unit: f64) -> Option<u64> {
    // Exact below 2^53. No log is that large.
    shoal_common::parse_size(text, unit).filter(|bytes| (1..1 << 53).contains(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_docker_does() {
        for (text, bytes) in [
            ("10m", Some(10_000_000)),
            ("10MB", Some(10_000_000)),
            ("5 kib", Some(5_000)),
            ("1.5g", Some(1_500_000_000)),
            ("7", Some(7)),
            ("0", None),
            ("-1", None),
            ("m", None),
            ("10x", None),
            ("1e3", None),
            ("", None),
        ] {
            assert_eq!(size(text, 1000.0), bytes, "{text:?}");
        }
        assert_eq!(size("1m", 1024.0), Some(1 << 20));
    }
}
