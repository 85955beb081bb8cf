//! Devices, GPUs, and limits of single devices.
use super::{Parsed, some};
use crate::{args::DeviceFlags, text::fields};
use shoal_common::clean_path;
use shoal_model::docker;
use shoal_stackfile::forms::parse_size;

/// What a device may be used for if the flag does not say it: reading, writing, `mknod`.
const ALL_ACCESS: &str = "rwm";

/// Applies the flags to a container's configuration.
pub(super) fn devices(host: &mut docker::HostConfig, flags: &DeviceFlags) -> Parsed<()> {
    if !(-1..=100).contains(&flags.memory_swappiness) {
        let number = flags.memory_swappiness;
        return Err(format!("invalid value: {number}. Valid memory swappiness range is 0-100"));
    }
    host.memory_swappiness = Some(flags.memory_swappiness);
    host.oom_kill_disable = Some(flags.oom_kill_disable);
    host.shm_size = flags.shm_size;
    host.device_cgroup_rules = some(&flags.device_cgroup_rule);
    let weights = flags.blkio_weight_device.iter().map(|flag| weight(flag));
    host.blkio_weight_device = Some(weights.collect::<Parsed<_>>()?);
    for (field, given, parse) in [
        (&mut host.blkio_device_read_bps, &flags.device_read_bps, size as Rate),
        (&mut host.blkio_device_write_bps, &flags.device_write_bps, size as Rate),
        (&mut host.blkio_device_read_iops, &flags.device_read_iops, number as Rate),
        (&mut host.blkio_device_write_iops, &flags.device_write_iops, number as Rate),
    ] {
        *field = Some(given.iter().map(|flag| throttle(flag, parse)).collect::<Parsed<_>>()?);
    }
    // Names such as `vendor.com/class=device` are those of the Container Device Interface.
    let (named, paths): (Vec<_>, Vec<_>) =
        flags.device.iter().cloned().partition(|device| is_qualified(device));
    host.devices = Some(paths.iter().map(|device| mapping(device)).collect::<Parsed<_>>()?);
    let mut requests = flags.gpus.iter().map(|flag| gpus(flag)).collect::<Parsed<Vec<_>>>()?;
    if !named.is_empty() {
        requests.push(docker::DeviceRequest {
            driver: Some("cdi".to_owned()),
            device_ids: Some(named),
            ..Default::default()
        });
    }
    host.device_requests = Some(requests).filter(|requests| !requests.is_empty());
    Ok(())
}

/// Parses a number of bytes or operations.
type Rate = fn(&str) -> Parsed<i64>;

fn size(text: &str) -> Parsed<i64> {
    Ok(parse_size(text)?)
}

fn number(text: &str) -> Parsed<i64> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

/// `/dev/sda:1mb`.
fn throttle(text: &str, parse: Rate) -> Parsed<docker::ThrottleDevice> {
    let (path, rate) = device_value(text)?;
    let rate = parse(rate).map_err(|_| {
        format!(
            "invalid rate for device: {text}. The correct format is <device-path>:<number>[<unit>]"
        )
    })?;
    Ok(docker::ThrottleDevice { path: Some(path.to_owned()), rate: Some(rate) })
}

/// `/dev/sda:500`.
fn weight(text: &str) -> Parsed<docker::ResourcesBlkioWeightDevice> {
    let (path, weight) = device_value(text)?;
    let weight = weight.parse::<usize>().ok().filter(|weight| matches!(weight, 0 | 10..=1000));
    let weight = weight.ok_or_else(|| format!("invalid weight for device: {text}"))?;
    Ok(docker::ResourcesBlkioWeightDevice { path: Some(path.to_owned()), weight: Some(weight) })
}

fn device_value(text: &str) -> Parsed<(&str, &str)> {
    let (path, value) = text.split_once(':').ok_or_else(|| format!("bad format: {text}"))?;
    match path.starts_with("/dev/") {
        true => Ok((path, value)),
        false => Err(format!("bad format for device path: {text}")),
    }
}

fn is_qualified(device: &str) -> bool {
    device.split_once('=').is_some_and(|(kind, _)| !kind.starts_with('/') && kind.contains('/'))
}

/// `/dev/a`, `/dev/a:rw`, `/dev/a:/dev/b` or `/dev/a:/dev/b:rw`.
fn mapping(text: &str) -> Parsed<docker::DeviceMapping> {
    let is_access = |text: &str| {
        let mut letters: Vec<char> = text.chars().collect();
        letters.sort_unstable();
        letters.dedup();
        !text.is_empty()
            && letters.len() == text.len()
            && text.chars().all(|c| ALL_ACCESS.contains(c))
    };
    let (host, inside, access) = match text.split(':').collect::<Vec<_>>()[..] {
        [host] => (host, host, ALL_ACCESS),
        [host, access] if is_access(access) => (host, host, access),
        [host, inside] => (host, inside, ALL_ACCESS),
        [_, _, access] if !is_access(access) => {
            return Err(format!("bad mode specified: {access}"));
        }
        [host, inside, access] => (host, inside, access),
        _ => return Err(format!("bad format for path: {text}")),
    };
    if host.is_empty() {
        return Err(format!("bad format for path: {text}"));
    }
    if !inside.starts_with('/') {
        return Err(format!("{inside} is not an absolute path"));
    }
    let host = if host == inside { clean_path(host) } else { host.to_owned() };
    Ok(docker::DeviceMapping {
        path_on_host: Some(host),
        path_in_container: Some(clean_path(inside)),
        cgroup_permissions: Some(access.to_owned()),
    })
}

/// `all`, `2`, or `device=0,driver=nvidia,capabilities=compute,count=1,options=a=b`.
fn gpus(text: &str) -> Parsed<docker::DeviceRequest> {
    let count = |text: &str| match text {
        "all" => Ok(Some(-1)),
        text => text.parse::<i64>().map(Some).map_err(|_| {
            format!("invalid count ({text}): value must be either \"all\" or an integer")
        }),
    };
    let words = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    let mut request = docker::DeviceRequest::default();
    for field in fields(text)? {
        match field.split_once('=') {
            None => request.count = count(&field)?,
            Some(("count", value)) => request.count = count(value)?,
            Some(("driver", value)) => request.driver = Some(value.to_owned()),
            Some(("device", value)) => request.device_ids = Some(words(value)),
            Some(("capabilities", value)) => {
                let mut capabilities = words(value);
                capabilities.push("gpu".to_owned());
                request.capabilities = Some(vec![capabilities]);
            }
            Some(("options", value)) => request.options = Some(super::pairs(&words(value))),
            Some((key, _)) => return Err(format!("unexpected key '{key}' in '{field}'")),
        }
    }
    if request.count.is_none() && request.device_ids.is_none() {
        request.count = Some(1);
    }
    request.capabilities.get_or_insert_with(|| vec![vec!["gpu".to_owned()]]);
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_may_have_another_path_and_fewer_rights_in_the_container() {
        for (text, expected) in [
            ("/dev/a", ["/dev/a", "/dev/a", "rwm"]),
            ("/dev/a:r", ["/dev/a", "/dev/a", "r"]),
            ("/dev/a:/dev/b", ["/dev/a", "/dev/b", "rwm"]),
            ("/dev/a:/dev//b:rw", ["/dev/a", "/dev/b", "rw"]),
        ] {
            let m = mapping(text).unwrap();
            let parts = [m.path_on_host, m.path_in_container, m.cgroup_permissions];
            assert_eq!(parts.map(Option::unwrap), expected, "{text}");
        }
        for bad in ["", ":/dev/b", "/dev/a:b", "/dev/a:/dev/b:x", "/dev/a:/dev/b:rr", "a:b:c:d"] {
            assert!(mapping(bad).is_err(), "{bad}");
        }
        assert!(is_qualified("vendor.com/class=all") && !is_qualified("/dev/a=b"));
    }

    #[test]
    fn limits_of_devices_have_units_and_bounds() {
        let limit = throttle("/dev/sda:1mb", size).unwrap();
        assert_eq!((limit.path.unwrap().as_str(), limit.rate), ("/dev/sda", Some(1 << 20)));
        assert!(throttle("/dev/sda:1mb", number).is_err() && throttle("sda:1", number).is_err());
        assert_eq!(weight("/dev/sda:500").unwrap().weight, Some(500));
        assert!(weight("/dev/sda:5").is_err() && weight("/dev/sda").is_err());
    }

    #[test]
    fn gpus_are_counted_or_named() {
        let all = gpus("all").unwrap();
        assert_eq!((all.count, all.capabilities), (Some(-1), Some(vec![vec!["gpu".to_owned()]])));
        let named = gpus(r#""device=0,1",driver=nvidia"#).unwrap();
        assert_eq!((named.count, named.device_ids.unwrap().len()), (None, 2));
        assert_eq!(gpus("driver=nvidia").unwrap().count, Some(1));
        assert!(gpus("many").is_err() && gpus("colour=red").is_err());
    }
}
