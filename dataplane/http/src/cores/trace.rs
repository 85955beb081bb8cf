//! The header `traceparent` (W3C Trace Context, 3.2).
use http::{HeaderMap, HeaderName, HeaderValue};

pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The header of a trace that is sampled.
pub(crate) struct Sampled<'a> {
    pub(crate) trace: &'a str,
    pub(crate) parent: &'a str,
    flags: &'a str,
}

impl Sampled<'_> {
    /// `None` also for a header that is malformed. It is passed on as it is.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Sampled<'_>> {
        let mut all = headers.get_all(TRACEPARENT).iter();
        let (only, None) = (all.next()?, all.next()) else { return None };
        let mut parts = only.to_str().ok()?.split('-');
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let mut part =
            |length| parts.next().filter(|p| p.len() == length && p.bytes().all(is_digit));
        let (version, trace, parent, flags) = (part(2)?, part(32)?, part(16)?, part(2)?);
        let is_id = |id: &str| id.bytes().any(|byte| byte != b'0');
        // Later versions may have more parts.
        let is_valid = version != "ff" && (version != "00" || parts.next().is_none());
        let is_sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
        (is_valid && is_sampled && is_id(trace) && is_id(parent)).then_some(Sampled {
            trace,
            parent,
            flags,
        })
    }

    pub(crate) fn with_parent(&self, parent: &str) -> Option<HeaderValue> {
        format!("00-{}-{parent}-{}", self.trace, self.flags).try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_header_of_a_sampled_trace_gets_another_parent() {
        let (trace, parent) = ("ab".repeat(16), "0c".repeat(8));
        let renewed = |text: String| {
            let headers = HeaderMap::from_iter([(TRACEPARENT, text.parse().unwrap())]);
            Sampled::read(&headers)?.with_parent("new")
        };
        for good in [format!("00-{trace}-{parent}-03"), format!("01-{trace}-{parent}-03-more")] {
            assert_eq!(renewed(good).unwrap(), format!("00-{trace}-new-03"));
        }
        for other in [
            format!("00-{trace}-{parent}-02"),
            format!("00-{trace}-{parent}-01-more"),
            format!("ff-{trace}-{parent}-01"),
            format!("00-{}-{parent}-01", trace.to_uppercase()),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{parent}"),
        ] {
            assert_eq!(renewed(other.clone()), None, "{other}");
        }
    }
}
