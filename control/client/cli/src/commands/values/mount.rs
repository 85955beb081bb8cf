//! `--mount`, for containers and services.
use super::Parsed;
use crate::{paths::absolute, text::fields};
use shoal_common::parse_bool;
use shoal_model::docker;
use shoal_stackfile::forms::parse_size;

/// `type=bind,source=/a,target=/b,readonly,…`, with Docker's keys.
pub(crate) fn mount(text: &str) -> Parsed<docker::Mount> {
    let mut mount = docker::Mount { typ: Some(docker::MountType::VOLUME), ..Default::default() };
    let fields = fields(text)?;
    for field in fields.iter().map(String::as_str) {
        let (key, value) = field.split_once('=').map_or((field, None), |(k, v)| (k, Some(v)));
        let key = key.to_lowercase();
        let lone = ["readonly", "ro", "volume-nocopy", "bind-nonrecursive"].contains(&key.as_str());
        let value = match value {
            Some(value) => value,
            None if lone => "true",
            None => return Err(format!("invalid field '{field}' must be a key=value pair")),
        };
        let wrong = || format!("invalid value for {key}: {value}");
        let flag = || parse_bool(&value.to_lowercase()).map(Some).ok_or_else(wrong);
        let value_of = |text: &str| Some(text.to_owned());
        match key.as_str() {
            "type" => mount.typ = Some(value.to_lowercase().parse().map_err(|_| wrong())?),
            "source" | "src" if value.starts_with('.') => {
                mount.source = Some(absolute(value).map_err(|e| format!("{value}: {e}"))?);
            }
            "source" | "src" => mount.source = value_of(value),
            "target" | "dst" | "destination" => mount.target = value_of(value),
            "readonly" | "ro" => mount.read_only = flag()?,
            "consistency" => mount.consistency = value_of(&value.to_lowercase()),
            "bind-propagation" => {
                let propagation = value.to_lowercase().parse().map_err(|_| wrong())?;
                mount.bind_options.get_or_insert_default().propagation = Some(propagation);
            }
            "bind-nonrecursive" => {
                mount.bind_options.get_or_insert_default().non_recursive = flag()?;
            }
            "bind-recursive" => {
                let options = mount.bind_options.get_or_insert_default();
                match value {
                    "enabled" => {}
                    "disabled" => options.non_recursive = Some(true),
                    "writable" => options.read_only_non_recursive = Some(true),
                    "readonly" => options.read_only_force_recursive = Some(true),
                    _ => return Err(wrong()),
                }
            }
            "tmpfs-size" => {
                let size = parse_size(value).map_err(|_| wrong())?;
                mount.tmpfs_options.get_or_insert_default().size_bytes = Some(size);
            }
            "tmpfs-mode" => {
                let mode = i64::from_str_radix(value, 8).map_err(|_| wrong())?;
                mount.tmpfs_options.get_or_insert_default().mode = Some(mode);
            }
            "image-subpath" => {
                mount.image_options.get_or_insert_default().subpath = value_of(value);
            }
            key if key.starts_with("volume-") => volume(&mut mount, key, value, flag)?,
            _ => return Err(format!("unexpected key '{key}' in '{field}'")),
        }
    }
    if mount.target.as_ref().is_none_or(String::is_empty) {
        return Err("target is required".to_owned());
    }
    let kind = mount.typ.map(|kind| kind.to_string()).unwrap_or_default();
    for (name, given) in [
        ("volume", mount.volume_options.is_some()),
        ("image", mount.image_options.is_some()),
        ("bind", mount.bind_options.is_some()),
        ("tmpfs", mount.tmpfs_options.is_some()),
    ] {
        if given && kind != name {
            return Err(format!("cannot mix '{name}-*' options with mount type '{kind}'"));
        }
    }
    Ok(mount)
}

fn volume(
    mount: &mut docker::Mount,
    key: &str,
    value: &str,
    flag: impl Fn() -> Parsed<Option<bool>>,
) -> Parsed<()> {
    let options = mount.volume_options.get_or_insert_default();
    let pair = || {
        value
            .split_once('=')
            .map_or((value.to_owned(), String::new()), |(k, v)| (k.to_owned(), v.to_owned()))
    };
    match key {
        "volume-nocopy" => options.no_copy = flag()?,
        "volume-subpath" => options.subpath = Some(value.to_owned()),
        "volume-label" => options.labels.get_or_insert_default().extend([pair()]),
        "volume-driver" => {
            options.driver_config.get_or_insert_default().name = Some(value.to_owned());
        }
        "volume-opt" => {
            let driver = options.driver_config.get_or_insert_default();
            driver.options.get_or_insert_default().extend([pair()]);
        }
        _ => return Err(format!("unexpected key '{key}' in '{key}={value}'")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_have_docker_s_form() {
        let bind = mount("type=bind,src=/a,dst=/b,readonly,bind-propagation=rslave").unwrap();
        assert_eq!((bind.source.as_deref(), bind.target.as_deref()), (Some("/a"), Some("/b")));
        assert_eq!((bind.typ, bind.read_only), (Some(docker::MountType::BIND), Some(true)));
        let tmpfs =
            mount("TYPE=tmpfs,target=/t,tmpfs-size=64m,tmpfs-mode=1770").unwrap().tmpfs_options;
        let tmpfs = tmpfs.unwrap();
        assert_eq!((tmpfs.size_bytes, tmpfs.mode), (Some(64 << 20), Some(0o1770)));
        let volume =
            mount("source=data,target=/d,volume-driver=local,volume-opt=type=nfs").unwrap();
        assert_eq!(volume.typ, Some(docker::MountType::VOLUME));
        let driver = volume.volume_options.unwrap().driver_config.unwrap();
        assert_eq!(driver.options.unwrap()["type"], "nfs");
        for (text, words) in [
            ("type=bind,source=/a", "target is required"),
            ("target=/a,colour=red", "unexpected key 'colour'"),
            ("target=/a,nothing", "must be a key=value pair"),
            ("type=disk,target=/a", "invalid value for type: disk"),
            ("type=bind,source=/a,target=/a,tmpfs-size=1", "cannot mix 'tmpfs-*' options"),
            ("target=/a,readonly=perhaps", "invalid value for readonly"),
        ] {
            let refusal = mount(text).unwrap_err();
            assert!(refusal.contains(words), "{text}: {refusal}");
        }
    }
}
