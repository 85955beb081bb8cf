//! Volumes, directories of the host and file systems in memory.

use super::{
    modes,
    objects::Objects,
    values::{bytes, check_keys, flag, map, put, scalar},
};
use serde_json::{Value, json};

/// Ways in which mounts below a directory of the host spread.
const PROPAGATION: [&str; 6] = ["shared", "rshared", "slave", "rslave", "private", "rprivate"];

/// A mount for the API, from `SOURCE:TARGET:OPTIONS`, `TARGET`, or a mapping.
/// `on_host` makes the path of a directory of the host absolute.
pub(super) fn mount(
    entry: &Value,
    objects: &Objects<'_>,
    on_host: impl Fn(&str) -> String,
) -> Result<Value, String> {
    let mount = if entry.is_object() { long(entry)? } else { short(&scalar(entry)?)? };
    resolve(mount, objects, on_host)
}

/// A file system in memory, from `TARGET` or `TARGET:size=64m,uid=5`. The daemon checks the options
/// for which the API has no field.
pub(super) fn tmpfs(text: &str) -> Result<Value, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let mut mount = json!({ "Type": "tmpfs", "Target": target });
    let mut further: Vec<Vec<&str>> = Vec::new();
    for option in options.split(',').map(str::trim).filter(|option| !option.is_empty()) {
        match option.splitn(2, '=').collect::<Vec<_>>()[..] {
            ["size", size] if !size.ends_with('%') => {
                mount["TmpfsOptions"]["SizeBytes"] = bytes(&size.into())?.into();
            }
            ["ro" | "rw"] => mount["ReadOnly"] = (option == "ro").into(),
            ref other => further.push(other.to_vec()),
        }
    }
    if !further.is_empty() {
        mount["TmpfsOptions"]["Options"] = further.into();
    }
    Ok(mount)
}

fn short(text: &str) -> Result<Value, String> {
    let mut parts = text.splitn(3, ':');
    let (source, target) = match (parts.next().unwrap_or_default(), parts.next()) {
        (target, None) => return Ok(json!({ "Type": "volume", "Target": target })),
        (source, Some(target)) => (source, target),
    };
    let of_host = source.starts_with(['/', '.', '~']);
    let kind = if of_host { "bind" } else { "volume" };
    let mut mount = json!({ "Type": kind, "Source": source, "Target": target });
    for option in parts.next().unwrap_or_default().split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => mount["ReadOnly"] = true.into(),
            "nocopy" => mount["VolumeOptions"]["NoCopy"] = true.into(),
            way if PROPAGATION.contains(&way) => mount["BindOptions"]["Propagation"] = way.into(),
            // Docker's client ignores the others, such as `rw`, `z` and `cached`.
            _ => {}
        }
    }
    Ok(mount)
}

fn long(entry: &Value) -> Result<Value, String> {
    if let Some(kind @ ("image" | "npipe" | "cluster")) = entry["type"].as_str() {
        return Err(format!(
            "volumes: the type {kind} cannot work: tasks mount only volume, bind and tmpfs"
        ));
    }
    let known = ["type", "source", "target", "read_only", "bind", "volume", "tmpfs"];
    check_keys("volumes", entry, &known)?;
    let mut mount = json!({
        "Type": entry["type"].as_str().unwrap_or("volume"),
        "Target": scalar(&entry["target"])?,
    });
    put(&mut mount, "Source", &entry["source"], scalar)?;
    put(&mut mount, "ReadOnly", &entry["read_only"], flag)?;
    let (bind, volume, tmpfs) = (&entry["bind"], &entry["volume"], &entry["tmpfs"]);
    check_keys("bind", bind, &["propagation", "create_host_path", "recursive"])?;
    check_keys("volume", volume, &["nocopy", "subpath", "labels"])?;
    check_keys("tmpfs", tmpfs, &["size", "mode"])?;
    for (options, field, from) in [
        ("BindOptions", "Propagation", &bind["propagation"]),
        ("VolumeOptions", "Subpath", &volume["subpath"]),
    ] {
        if !from.is_null() {
            mount[options][field] = scalar(from)?.into();
        }
    }
    match scalar(&bind["recursive"])?.as_str() {
        "" | "enabled" => {}
        "disabled" => mount["BindOptions"]["NonRecursive"] = true.into(),
        "writable" => mount["BindOptions"]["ReadOnlyNonRecursive"] = true.into(),
        "readonly" => mount["BindOptions"]["ReadOnlyForceRecursive"] = true.into(),
        other => return Err(format!("bind: unknown value of recursive {other:?}")),
    }
    if !volume["labels"].is_null() {
        mount["VolumeOptions"]["Labels"] = map(&volume["labels"])?.into();
    }
    if !volume["nocopy"].is_null() {
        mount["VolumeOptions"]["NoCopy"] = flag(&volume["nocopy"])?.into();
    }
    if !tmpfs["size"].is_null() {
        mount["TmpfsOptions"]["SizeBytes"] = bytes(&tmpfs["size"])?.into();
    }
    if !tmpfs["mode"].is_null() {
        mount["TmpfsOptions"]["Mode"] = modes::read(&tmpfs["mode"])?.into();
    }
    Ok(mount)
}

/// Gives a volume the name and the options of its definition.
fn resolve(
    mut mount: Value,
    objects: &Objects<'_>,
    on_host: impl Fn(&str) -> String,
) -> Result<Value, String> {
    let source = mount["Source"].as_str().unwrap_or_default().to_owned();
    match mount["Type"].as_str() {
        Some("bind") if source.is_empty() => {
            Err("invalid mount config for type \"bind\": field Source must not be empty".to_owned())
        }
        Some("bind") => {
            mount["Source"] = on_host(&source).into();
            Ok(mount)
        }
        Some("volume") if !source.is_empty() => {
            let volume = objects.volume(&source)?;
            mount["Source"] = volume.name.into();
            if let Some(mut driver) = volume.driver {
                if driver["Options"]["o"] == "bind"
                    && let Some(Value::String(device)) = driver.pointer_mut("/Options/device")
                    && device.starts_with(['.', '~'])
                {
                    *device = on_host(device);
                }
                mount["VolumeOptions"]["DriverConfig"] = driver;
            }
            if let Some(mut labels) = volume.labels {
                for (name, value) in map(&mount["VolumeOptions"]["Labels"])? {
                    labels[name] = value;
                }
                mount["VolumeOptions"]["Labels"] = labels;
            }
            Ok(mount)
        }
        _ => Ok(mount),
    }
}
