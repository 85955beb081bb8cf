//! The ports of a name, for SRV records. Pure.
use serde::{Deserialize, Serialize};

/// The name of a port, by which clients find its number (RFC 2782).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedPort {
    /// In lower case.
    pub name: String,
    /// IP protocol number: 6 TCP, 17 UDP.
    pub protocol: u8,
    /// Its number.
    pub port: u16,
}

/// Names and numbers of ports. A range of ports that are named by their numbers is one entry, since
/// every alias of a service has all its ports, and there may be thousands.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PortRanges(Vec<Range>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Range {
    /// Name and number of the first port.
    name: String,
    protocol: u8,
    port: u16,
    /// Number of ports that follow it, each with a name and a number that are greater by one.
    #[serde(default)]
    more: u16,
}

impl PortRanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn append(&mut self, other: &PortRanges) {
        self.0.extend_from_slice(&other.0);
    }

    /// The numbers of the ports with a name.
    pub(crate) fn find(&self, name: &str, protocol: u8) -> impl Iterator<Item = u16> {
        self.0.iter().filter(move |range| range.protocol == protocol).filter_map(move |range| {
            let offset = range.offset(name).filter(|offset| *offset <= range.more)?;
            range.port.checked_add(offset)
        })
    }
}

impl FromIterator<NamedPort> for PortRanges {
    fn from_iter<I: IntoIterator<Item = NamedPort>>(ports: I) -> PortRanges {
        let mut ranges: Vec<Range> = Vec::new();
        for NamedPort { name, protocol, port } in ports {
            let continues = |last: &&mut Range| {
                let next = last.more.checked_add(1);
                let offsets = (last.offset(&name), port.checked_sub(last.port));
                last.protocol == protocol && next.is_some() && offsets == (next, next)
            };
            match ranges.last_mut().filter(continues) {
                Some(last) => last.more += 1,
                None => ranges.push(Range { name, protocol, port, more: 0 }),
            }
        }
        PortRanges(ranges)
    }
}

impl Range {
    /// How far a name is behind the first one.
    fn offset(&self, name: &str) -> Option<u16> {
        // `080` and `+80` are other names than `80`.
        let number =
            |text: &str| text.parse::<u16>().ok().filter(|_| !text.starts_with(['0', '+']));
        if name == self.name { Some(0) } else { number(name)?.checked_sub(number(&self.name)?) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_one_entry_and_each_of_its_ports_is_found() {
        let port = |name: &str, protocol, port| NamedPort { name: name.to_owned(), protocol, port };
        let range = (10_000..=20_000).map(|n: u16| port(&n.to_string(), 17, n + 5));
        let others = [port("20001", 6, 20_006), port("20002", 6, 7), port("sip", 17, 5_060)];
        let ports: PortRanges = range.chain(others).collect();
        assert_eq!(ports.0.len(), 4);
        for (name, protocol, expected) in [
            ("10000", 17, Some(10_005)),
            ("20000", 17, Some(20_005)),
            ("20002", 6, Some(7)),
            ("sip", 17, Some(5_060)),
            ("9999", 17, None),
            ("20001", 17, None),
            ("15000", 6, None),
            ("015000", 17, None),
        ] {
            assert_eq!(ports.find(name, protocol).next(), expected, "{name}");
        }
    }

    #[test]
    fn the_list_of_an_earlier_version_is_read() {
        let ports: PortRanges =
            serde_json::from_str(r#"[{"name":"http","protocol":6,"port":80}]"#).unwrap();
        assert_eq!(ports.find("http", 6).collect::<Vec<_>>(), [80]);
    }
}
