//! The client's settings: `config.json` in `--config`, else in `$DOCKER_CONFIG`, else in
//! `~/.docker`. It is the file of docker's client, so that a login or a context counts for both.
use crate::error::{CliError, CliResult};
use serde_json::{Map, Value};
use shoal_common::{Durability, replace_file};
use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

/// The client's directory, and the content of its `config.json`.
#[derive(Clone)]
pub(crate) struct Settings {
    dir: PathBuf,
    content: Value,
    /// Why the file could not be read. It is not replaced then.
    damage: Option<String>,
}

impl Settings {
    /// Reads the settings. A missing file is an empty one. So is a damaged one, after a warning:
    /// most commands need nothing from it.
    pub(crate) fn read(dir: Option<PathBuf>) -> Settings {
        let own = || env::var_os("DOCKER_CONFIG").filter(|v| !v.is_empty()).map(PathBuf::from);
        let home = || PathBuf::from(env::var_os("HOME").unwrap_or_default()).join(".docker");
        let dir = dir.or_else(own).unwrap_or_else(home);
        let path = dir.join("config.json");
        let content: Result<Map<String, Value>, String> = match fs::read(&path) {
            // As for docker's client, an empty file has no settings.
            Ok(bytes) if bytes.trim_ascii().is_empty() => Ok(Map::new()),
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| e.to_string()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Map::new()),
            Err(e) => Err(e.to_string()),
        };
        let damage = content.as_ref().err().map(|e| format!("cannot read {}: {e}", path.display()));
        if let Some(damage) = &damage {
            eprintln!("WARNING: {damage}");
        }
        Settings { dir, content: content.unwrap_or_default().into(), damage }
    }

    /// The client's directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The value of a key, null if it is missing.
    pub(crate) fn get(&self, key: &str) -> &Value {
        &self.content[key]
    }

    /// The text of a key, if there is one.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.content[key].as_str().filter(|text| !text.is_empty())
    }

    /// The proxies that containers of a daemon use, as environment variables.
    pub(crate) fn proxies(&self, host: &str) -> Vec<(String, String)> {
        let all = self.get("proxies");
        let of_host = all.get(host).unwrap_or(&all["default"]);
        let names = [
            ("httpProxy", "HTTP_PROXY"),
            ("httpsProxy", "HTTPS_PROXY"),
            ("noProxy", "NO_PROXY"),
            ("ftpProxy", "FTP_PROXY"),
            ("allProxy", "ALL_PROXY"),
        ];
        let mut variables = Vec::new();
        for (key, name) in names {
            if let Some(value) = of_host[key].as_str().filter(|value| !value.is_empty()) {
                variables.push((name.to_owned(), value.to_owned()));
                variables.push((name.to_lowercase(), value.to_owned()));
            }
        }
        variables
    }

    /// Changes the settings, and writes them.
    pub(crate) fn change(&mut self, edit: impl FnOnce(&mut Value)) -> CliResult<()> {
        if let Some(damage) = &self.damage {
            return Err(CliError::usage(damage.as_str()));
        }
        edit(&mut self.content);
        let path = self.dir.join("config.json");
        let failed = |e| CliError::io(format!("write {}", path.display()), e);
        fs::create_dir_all(&self.dir).map_err(failed)?;
        let text = format!("{:#}\n", self.content);
        replace_file(&path, text.as_bytes(), Durability::PowerCut).map_err(failed)
    }
}

/// The value of an environment variable. An empty one counts as missing, as for docker's client.
pub(crate) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_daemon_may_have_proxies_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let proxies = json!({
            "default": { "httpProxy": "http://a", "noProxy": "" },
            "tcp://h": { "allProxy": "http://b" },
        });
        let content = json!({ "proxies": proxies }).to_string();
        fs::write(dir.path().join("config.json"), content).unwrap();
        let settings = Settings::read(Some(dir.path().to_owned()));
        let names = |host| settings.proxies(host).into_iter().map(|(name, _)| name);
        assert_eq!(names("unix:///x").collect::<Vec<_>>(), ["HTTP_PROXY", "http_proxy"]);
        assert_eq!(names("tcp://h").collect::<Vec<_>>(), ["ALL_PROXY", "all_proxy"]);
    }

    #[test]
    fn a_changed_file_keeps_its_other_keys_and_a_damaged_one_is_left_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.json");
        fs::write(&file, r#"{ "x": 1, "currentContext": "a", "psFormat": "" }"#).unwrap();
        let mut settings = Settings::read(Some(dir.path().to_owned()));
        assert_eq!((settings.text("currentContext"), settings.text("psFormat")), (Some("a"), None));
        settings.change(|content| content["currentContext"] = "b".into()).unwrap();
        let written = Settings::read(Some(dir.path().to_owned()));
        assert_eq!((written.text("currentContext"), written.get("x")), (Some("b"), &json!(1)));
        fs::write(&file, "\n").unwrap();
        let mut empty = Settings::read(Some(dir.path().to_owned()));
        empty.change(|content| content["x"] = 2.into()).unwrap();
        assert_eq!(Settings::read(Some(dir.path().to_owned())).get("x"), &json!(2));
        fs::write(&file, "{").unwrap();
        let mut damaged = Settings::read(Some(dir.path().to_owned()));
        assert_eq!(damaged.text("currentContext"), None);
        assert!(damaged.change(|_| ()).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), "{");
    }
}
