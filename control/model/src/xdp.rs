//! What a node with `--xdp` reports if the program does not run in its uplink's driver.
use serde::{Deserialize, Serialize};

/// The XDP program runs in generic mode, or not at all.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct XdpProblem {
    /// Name of the uplink.
    pub interface: String,
    /// Whether the program runs in generic mode.
    pub is_generic: bool,
    /// Why it does not run in the driver.
    pub cause: String,
}
