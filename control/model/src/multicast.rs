//! The labels by which an overlay network lets multicast and broadcast cross the nodes.
use crate::docker;
use shoal_labels::{MULTICAST, MULTICAST_RATE as RATE};

/// Enough for the discovery of members. At full size it is 11 Mbit/s to each node.
const DEFAULT_RATE: u32 = 1_000;
/// About what one worker of the tunnel encrypts.
const MAX_RATE: u32 = 1_000_000;

/// Packets of multicast and broadcast a second that each node may send to the others on this network;
/// 0 if it does not ask for that.
///
/// # Errors
/// With the words for the user, if a label has a wrong value.
pub fn multicast_rate(network: &docker::NetworkCreateRequest) -> Result<u32, String> {
    let (mut crosses, mut rate) = (None, None);
    for (key, value) in network.labels.iter().flatten() {
        let word = shoal_labels::word(value);
        match key.as_str() {
            MULTICAST => {
                // `--label shoal.multicast` has an empty value.
                let asked = if word.is_empty() { Ok(true) } else { word.parse() };
                let wrong = |_| format!("label {MULTICAST} must be true or false, not {value:?}");
                crosses = Some(asked.map_err(wrong)?);
            }
            RATE => {
                let asked = word.parse().ok().filter(|rate| (1..=MAX_RATE).contains(rate));
                rate = Some(asked.ok_or_else(|| {
                    format!("label {RATE} must be a number from 1 to {MAX_RATE}, not {value:?}")
                })?);
            }
            _ => {}
        }
    }
    match (crosses, rate) {
        (None, Some(_)) => Err(format!("label {RATE} needs {MULTICAST}=true")),
        (Some(true), _) if network.ingress == Some(true) => Err(format!(
            "label {MULTICAST} is not for the ingress network, which keeps services apart"
        )),
        (Some(true), _) => Ok(rate.unwrap_or(DEFAULT_RATE)),
        _ => Ok(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn rate(labels: &Value) -> Result<u32, String> {
        multicast_rate(&serde_json::from_value(json!({ "Name": "a", "Labels": labels })).unwrap())
    }

    #[test]
    fn multicast_crosses_the_nodes_only_where_a_label_asks_for_it() {
        for (labels, expected) in [
            (json!({}), 0),
            (json!({ MULTICAST: "false", RATE: "5" }), 0),
            (json!({ MULTICAST: "" }), DEFAULT_RATE),
            (json!({ MULTICAST: "True", RATE: " 50" }), 50),
        ] {
            assert_eq!(rate(&labels), Ok(expected), "{labels}");
        }
    }

    #[test]
    fn a_wrong_label_is_refused_by_its_name() {
        for (labels, words) in [
            (json!({ MULTICAST: "on" }), "true or false, not \"on\""),
            (json!({ MULTICAST: "true", RATE: "0" }), "from 1 to"),
            (json!({ RATE: "5" }), "needs shoal.multicast=true"),
        ] {
            assert!(rate(&labels).unwrap_err().contains(words), "{labels}");
        }
    }
}
