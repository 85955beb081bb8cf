//! `source:target:options`, the form of `HostConfig.Binds` (`docker run -v`).

use shoal_common::clean_path;
use shoal_container_spec::check_mount_target;
use shoal_containers::{BindOptions, Mount, Propagation, VolumeMount};

use crate::error::{StandaloneError, invalid};

/// The options of a bind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Modes {
    pub(super) read_only: bool,
    pub(super) propagation: Option<Propagation>,
    pub(super) no_copy: bool,
}

/// Reads a comma-separated list of options. `None` if one is unknown, or two contradict each other.
pub(super) fn modes(text: &str) -> Option<Modes> {
    let mut modes = Modes::default();
    // Read-only, label, propagation, copy and consistency may each be given once.
    let mut given = [0_u8; 5];
    for option in text.split(',').filter(|_| !text.is_empty()) {
        let kind = match option {
            "ro" | "rw" => {
                modes.read_only = option == "ro";
                0
            }
            // Labels of SELinux have no effect on hosts without it.
            "z" | "Z" => 1,
            "nocopy" => {
                modes.no_copy = true;
                3
            }
            // These apply to Docker Desktop only.
            "consistent" | "cached" | "delegated" => 4,
            _ => {
                modes.propagation = Some(propagation(option)?);
                2
            }
        };
        given[kind] += 1;
    }
    given.iter().all(|count| *count <= 1).then_some(modes)
}

fn propagation(name: &str) -> Option<Propagation> {
    use Propagation::{Private, Rprivate, Rshared, Rslave, Shared, Slave};
    let all = [Private, Rprivate, Shared, Rshared, Slave, Rslave];
    all.into_iter().find(|propagation| propagation.as_str() == name)
}

/// Reads a bind. A source that is not an absolute path is the name of a volume. Missing directories
/// of the host are created. `driver` is that of new volumes.
pub(super) fn parse(text: &str, driver: &str) -> Result<Mount, StandaloneError> {
    let wrong = format!("invalid volume specification: '{text}'");
    let parts: Vec<&str> = text.splitn(4, ':').collect();
    let (source, target, options) = match parts.as_slice() {
        ["", ..] => return invalid(wrong),
        [target] => ("", *target, ""),
        // A path and its options, but a volume without a name cannot have options.
        [_, options] if modes(options).is_some() => return invalid(wrong),
        [source, target] => (*source, *target, ""),
        [source, target, options] => (*source, *target, *options),
        _ => return invalid(wrong),
    };
    let Some(modes) = modes(options) else { return invalid(format!("invalid mode: {options}")) };
    let kind = if source.starts_with('/') { "bind" } else { "volume" };
    let refuse = |reason: String| {
        invalid(format!("{wrong}: invalid mount config for type \"{kind}\": {reason}"))
    };
    if let Err(reason) = check_mount_target(target) {
        return refuse(reason);
    }
    let target = clean_path(target).into();
    if kind == "bind" {
        if modes.no_copy {
            return refuse("field VolumeOptions must not be specified".to_owned());
        }
        let propagation = modes.propagation.unwrap_or_default();
        let options = BindOptions { propagation, create_source: true, ..BindOptions::default() };
        let source = clean_path(source).into();
        return Ok(Mount::Bind { source, target, read_only: modes.read_only, options });
    }
    if modes.propagation.is_some() {
        return refuse("field BindOptions must not be specified".to_owned());
    }
    Ok(Mount::Volume(VolumeMount {
        name: source.to_owned(),
        named: !source.is_empty(),
        target,
        read_only: modes.read_only,
        no_copy: modes.no_copy,
        driver: driver.to_owned(),
        ..VolumeMount::default()
    }))
}
