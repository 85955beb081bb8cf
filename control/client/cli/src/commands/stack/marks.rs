//! What shows that two stacks were deployed from one project, although its directory differs.
use sha2::{Digest as _, Sha256};
use shoal_model::stacks::Origin;
use std::{
    collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path, time::UNIX_EPOCH,
};

/// The marks of the project in this directory, which Compose calls `name`.
pub(super) fn of(directory: &Path, name: &str) -> BTreeSet<String> {
    let default = shoal_stackfile::project_name(&[], &directory.to_string_lossy(), &|_| None);
    let is_named = default.is_ok_and(|default| default != name);
    let named = is_named.then(|| Origin::NAMED.to_owned());
    [named, of_directory(directory), of_repository(directory)].into_iter().flatten().collect()
}

/// Survives `mv`. A new directory may reuse the inode, but not the time of creation.
fn of_directory(directory: &Path) -> Option<String> {
    let metadata = fs::metadata(directory).ok()?;
    let created = metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(format!("directory:{}:{}", metadata.ino(), created.as_nanos()))
}

/// The same in every checkout. It is a digest, because viewers can read a stack's history.
fn of_repository(directory: &Path) -> Option<String> {
    let root = directory.ancestors().find(|path| path.join(".git").exists())?;
    let settings = fs::read_to_string(root.join(".git/config")).ok()?;
    let within = directory.strip_prefix(root).ok()?.display();
    let digest = Sha256::digest(format!("{}:{within}", remote(&settings)?));
    Some(format!(
        "git:{}",
        String::from_iter(digest[..16].iter().map(|byte| format!("{byte:02x}")))
    ))
}

/// The host and path of `origin`, which are the same over SSH and HTTPS, and with any login.
fn remote(settings: &str) -> Option<String> {
    let lines = settings.lines().map(str::trim).skip_while(|line| *line != r#"[remote "origin"]"#);
    let section = lines.skip(1).take_while(|line| !line.starts_with('['));
    let (_, url) =
        section.filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == "url")?;
    let url = url.trim().trim_matches('"');
    let place = url.split_once("://").map_or(url, |(_, place)| place);
    let place = place.rsplit_once('@').map_or(place, |(_, place)| place);
    let (host, path) = place.split_once([':', '/'])?;
    let port =
        path.split_once('/').filter(|(port, _)| url.contains("://") && port.parse::<u16>().is_ok());
    let path = port.map_or(path, |(_, path)| path).trim_matches('/').trim_end_matches(".git");
    Some(format!("{host}/{path}").to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_is_the_same_with_any_protocol_and_login() {
        for url in [
            "git@example.org:team/shop.git",
            "https://ci:token@Example.org/team/shop/",
            "ssh://git@example.org:2222/team/shop.git",
        ] {
            let settings =
                format!("[core]\r\n[remote \"origin\"]\r\n\turl = {url}\r\n[branch]\r\n");
            assert_eq!(remote(&settings).unwrap(), "example.org/team/shop", "{url}");
        }
        assert_eq!(remote("[remote \"origin\"]\n[submodule]\nurl = example.org/a\n"), None);
    }

    #[test]
    fn a_moved_directory_keeps_its_mark_and_a_namesake_has_another() {
        let home = tempfile::tempdir().unwrap();
        let [blog, wiki, moved] =
            ["blog/app", "wiki/app", "app"].map(|path| home.path().join(path));
        fs::create_dir_all(&blog).unwrap();
        fs::create_dir_all(&wiki).unwrap();
        let before = of(&blog, "app");
        assert!(before.is_disjoint(&of(&wiki, "app")));
        fs::rename(&blog, &moved).unwrap();
        assert_eq!(of(&moved, "app"), before);
        assert!(of(&wiki, "shop").contains(Origin::NAMED));
    }
}
