//! Addresses of plugins: sockets, and files that contain an address.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::PluginDirectories;

/// Maximum size of a file that contains an address, bytes.
const MAX_FILE: u64 = 64 << 10;

/// Where a plugin listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    /// A socket of this host.
    Unix(PathBuf),
    /// `host:port`.
    Tcp(String, Option<Tls>),
    /// The file contains no valid address; this is the reason.
    Unknown(String),
}

/// TLS settings of a connection to a plugin (`TLSConfig` of a `.json` file).
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Tls {
    #[serde(rename = "InsecureSkipVerify")]
    pub(crate) insecure_skip_verify: bool,
    #[serde(rename = "CAFile")]
    pub(crate) ca_file: PathBuf,
    #[serde(rename = "CertFile")]
    pub(crate) cert_file: PathBuf,
    #[serde(rename = "KeyFile")]
    pub(crate) key_file: PathBuf,
}

#[derive(Deserialize)]
struct Spec {
    #[serde(rename = "Addr", default)]
    addr: String,
    #[serde(rename = "TLSConfig", default)]
    tls: Option<Tls>,
}

/// Finds the address of a plugin by its name. Sockets come first.
pub(crate) fn find(directories: &PluginDirectories, name: &str) -> Option<Address> {
    // The name comes from a caller, so it must not be a path.
    if name.is_empty() || name.starts_with('.') || name.contains(['/', '\0']) {
        return None;
    }
    let at = |directory: &Path, ending: &str| {
        let file = format!("{name}.{ending}");
        [directory.join(&file), directory.join(name).join(&file)]
    };
    let sockets = directories.sockets.iter().flat_map(|d| at(d, "sock"));
    let specs = directories.specs.iter().flat_map(|d| [at(d, "spec"), at(d, "json")]).flatten();
    let socket = sockets.into_iter().find(|path| is_socket(path)).map(Address::Unix);
    socket.or_else(|| specs.into_iter().find(|path| path.is_file()).map(|path| read(&path)))
}

/// All plugins, but at most `max`.
pub(crate) fn scan(directories: &PluginDirectories, max: usize) -> BTreeMap<String, Address> {
    let mut names = Vec::new();
    for directory in directories.sockets.iter().chain(&directories.specs) {
        // A missing directory has no plugins.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let known =
                path.extension().is_some_and(|e| ["sock", "spec", "json"].iter().any(|k| e == *k));
            let name =
                if path.is_dir() { path.file_name() } else { path.file_stem().filter(|_| known) };
            names.extend(name.map(|name| name.to_string_lossy().into_owned()));
        }
    }
    names.sort();
    names.dedup();
    let found = names.into_iter().filter_map(|name| find(directories, &name).map(|a| (name, a)));
    found.take(max).collect()
}

fn is_socket(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|m| m.file_type().is_socket())
}

fn read(path: &Path) -> Address {
    let unknown = |reason: String| Address::Unknown(format!("{}: {reason}", path.display()));
    if fs::metadata(path).is_ok_and(|m| m.len() > MAX_FILE) {
        return unknown(format!("longer than {MAX_FILE} bytes"));
    }
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(e) => return unknown(e.to_string()),
    };
    let address = if path.extension().is_some_and(|e| e == "json") {
        match serde_json::from_str::<Spec>(&text) {
            Ok(spec) => parse(&spec.addr, spec.tls),
            Err(e) => Err(e.to_string()),
        }
    } else {
        parse(text.trim(), None)
    };
    address.unwrap_or_else(unknown)
}

fn parse(address: &str, tls: Option<Tls>) -> Result<Address, String> {
    let (scheme, rest) = address.split_once("://").ok_or_else(|| {
        format!("{address:?} specifies no protocol; expected unix://PATH or tcp://HOST:PORT")
    })?;
    let host = rest.trim_end_matches('/').to_owned();
    match scheme {
        "unix" if rest.starts_with('/') => Ok(Address::Unix(rest.into())),
        "tcp" | "http" => Ok(Address::Tcp(host, tls)),
        "https" => Ok(Address::Tcp(host, Some(tls.unwrap_or_default()))),
        _ => Err(format!("{address:?} is not an address; expected unix://PATH or tcp://HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    #[test]
    fn sockets_and_files_are_found_by_docker_s_rules() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for directory in ["run/nested", "etc/deep", "lib"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        let _listeners =
            ["run/a.sock", "run/nested/nested.sock"].map(|s| UnixListener::bind(at(s)).unwrap());
        fs::write(at("run/b.sock"), "no socket").unwrap();
        fs::write(at("etc/a.spec"), "tcp://elsewhere:1").unwrap();
        fs::write(at("etc/b.spec"), "unix:///b.sock\n").unwrap();
        fs::write(
            at("etc/deep/deep.json"),
            r#"{"Name":"deep","Addr":"https://h:2","TLSConfig":{"CAFile":"/ca"}}"#,
        )
        .unwrap();
        fs::write(at("lib/bad.json"), "{").unwrap();
        fs::write(at("lib/worse.spec"), "localhost:3").unwrap();
        let directories = PluginDirectories {
            sockets: vec![at("run"), at("none")],
            specs: vec![at("etc"), at("lib")],
        };
        let found = scan(&directories, 10);
        assert_eq!(found.keys().collect::<Vec<_>>(), ["a", "b", "bad", "deep", "nested", "worse"]);
        assert_eq!(found["a"], Address::Unix(at("run/a.sock")));
        assert_eq!(found["b"], Address::Unix("/b.sock".into()));
        let tls = Tls { ca_file: "/ca".into(), ..Tls::default() };
        assert_eq!(found["deep"], Address::Tcp("h:2".to_owned(), Some(tls)));
        assert!(
            matches!(&found["worse"], Address::Unknown(why) if why.contains("specifies no protocol"))
        );
        assert_eq!(scan(&directories, 2).len(), 2);
        for name in ["", "..", "a/b", "../etc/b", "c"] {
            assert_eq!(find(&directories, name), None, "{name}");
        }
    }
}
