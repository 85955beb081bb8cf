//! Limits of a container's processes.

use shoal_containers::Ulimit;
use shoal_model::docker;

/// Converts a limit. [`Ulimit::check`] tells whether it is valid.
pub fn ulimit(limit: &docker::ResourcesUlimits) -> Ulimit {
    Ulimit {
        name: limit.name.clone().unwrap_or_default(),
        soft: limit.soft.unwrap_or(0),
        hard: limit.hard.unwrap_or(0),
    }
}
