//! A protocol level in the JSON of a node's description.
//!
//! Releases up to 0.6.0 know no `protocol_level`, and have a flag for each ability instead. Their
//! level is derived from those flags, which remain in stored descriptions.
use super::ProtocolLevel;
use serde::{
    Deserializer, Serializer,
    de::{IgnoredAny, MapAccess, Visitor},
    ser::SerializeMap as _,
};
use std::fmt;

const LEVEL_KEY: &str = "protocol_level";

/// The level of a description without any flag. 0.2.0 has none either.
const FIRST: ProtocolLevel = ProtocolLevel(1);

/// Each flag with the first release that sets it.
const FLAGS: &[(&str, ProtocolLevel)] = &[
    ("knows_bans", ProtocolLevel(3)),
    ("knows_http", ProtocolLevel(3)),
    ("knows_moves", ProtocolLevel(3)),
    ("takes_all_ports", ProtocolLevel(3)),
    ("knows_drains", ProtocolLevel(4)),
    ("knows_egress_policies", ProtocolLevel(4)),
    ("knows_failover", ProtocolLevel(4)),
    ("knows_port_addresses", ProtocolLevel(4)),
    ("knows_binds", ProtocolLevel(5)),
    ("knows_call_backs", ProtocolLevel(5)),
    ("knows_checks", ProtocolLevel(5)),
    ("knows_sharing", ProtocolLevel(5)),
    ("knows_data_ids", ProtocolLevel(6)),
    ("knows_handover", ProtocolLevel(6)),
    ("knows_local_policies", ProtocolLevel(6)),
];

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(crate) fn serialize<S: Serializer>(
    level: &ProtocolLevel,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(None)?;
    map.serialize_entry(LEVEL_KEY, level)?;
    map.end()
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<ProtocolLevel, D::Error> {
    deserializer.deserialize_map(LevelVisitor)
}

struct LevelVisitor;

impl<'de> Visitor<'de> for LevelVisitor {
    type Value = ProtocolLevel;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a node's description")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ProtocolLevel, A::Error> {
        let mut stated = None;
        let mut derived = FIRST;
        while let Some(key) = map.next_key::<String>()? {
            if key == LEVEL_KEY {
                stated = Some(map.next_value()?);
            } else if let Some((_, since)) = FLAGS.iter().find(|(flag, _)| *flag == key) {
                if map.next_value::<bool>()? && since.0 > derived.0 {
                    derived = *since;
                }
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(stated.unwrap_or(derived))
    }
}

#[cfg(test)]
mod tests {
    use crate::{NodeDescription, ProtocolLevel};
    use serde_json::{Value, json};

    /// The level of each release, and the fields that it sends in addition to its predecessor's.
    const RELEASES: [(u32, &str); 6] = [
        (
            1,
            r#"{"hostname":"n1","os":"linux","architecture":"x86_64","nano_cpus":2000000000,
            "memory_bytes":1073741824,"engine_version":"0.1.0","engine_labels":{},"plugins":[],
            "generic_resources":[]}"#,
        ),
        (1, r#"{"control_addr":"192.0.2.1:2377","accepts_aes":true}"#),
        (
            3,
            r#"{"knows_bans":true,"knows_http":true,"knows_moves":true,"round_trip_ms":0,
            "takes_all_ports":true}"#,
        ),
        (
            4,
            r#"{"volume_marks":[],"knows_drains":true,"knows_failover":true,"data_format":7,
            "knows_port_addresses":true,"knows_egress_policies":true}"#,
        ),
        (
            5,
            r#"{"knows_call_backs":true,"knows_checks":true,"knows_sharing":true,
            "knows_binds":true}"#,
        ),
        (6, r#"{"knows_local_policies":true,"knows_handover":true,"knows_data_ids":true}"#),
    ];

    fn sent_by(minor: usize) -> Value {
        let fields = RELEASES[..minor]
            .iter()
            .flat_map(|(_, text)| serde_json::from_str::<serde_json::Map<_, _>>(text).unwrap());
        Value::Object(fields.collect())
    }

    fn read(json: &Value) -> NodeDescription {
        serde_json::from_str(&json.to_string()).unwrap()
    }

    #[test]
    fn the_level_of_a_release_follows_from_its_flags_and_survives_storage() {
        for (minor, (level, _)) in (1..).zip(RELEASES) {
            let description = read(&sent_by(minor));
            assert_eq!(description.level, ProtocolLevel::new(level), "0.{minor}.0");
            assert_eq!(read(&json!(description)), description);
        }
    }

    #[test]
    fn a_flag_that_a_later_manager_has_stored_as_false_does_not_count() {
        let mut stored = sent_by(3);
        stored["knows_port_addresses"] = json!(false);
        assert_eq!(read(&stored).level, ProtocolLevel::new(3));
    }

    #[test]
    fn a_stated_level_wins_over_the_flags() {
        let mut sent = sent_by(6);
        sent["protocol_level"] = json!(7);
        assert_eq!(read(&sent).level, ProtocolLevel::new(7));
    }
}
