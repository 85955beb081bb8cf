//! Settings from `/etc/docker/daemon.json`, where the installers of platforms such as Coolify put them.
//!
//! The file may also be left from an uninstalled Docker. So only keys for containers and images count,
//! and none that would move the data, open a socket or load a plugin.
use super::{Configuration, File, LISTS, Values, is_given};
use crate::arguments::DaemonArguments;
use anyhow::{Context, Result};
use clap::ArgMatches;
use std::{fs, io::ErrorKind, path::Path};

const PATH: &str = "/etc/docker/daemon.json";
/// Where packages and Docker's static archive install its daemon.
const ENGINES: [&str; 5] = [
    "/usr/bin/dockerd",
    "/usr/sbin/dockerd",
    "/usr/local/bin/dockerd",
    "/usr/local/sbin/dockerd",
    "/snap/bin/docker",
];

/// The keys that count. If Shoal's own settings have one of a group, none of that group counts.
const GROUPS: [&[&str]; 5] = [
    &["log-driver", "log-opts"],
    &["default-address-pools"],
    &["default-ulimits"],
    &["dns", "dns-opts", "dns-search"],
    &["registry-mirrors"],
];

impl Configuration {
    /// Also reads Docker's file, unless the host has Docker's engine.
    pub(crate) fn with_dockers_file(mut self) -> Configuration {
        if !ENGINES.iter().any(|engine| Path::new(engine).exists()) {
            self.dockers_file = Some(PATH.into());
        }
        self
    }

    /// `None` if there is no such file, or if the command line names another.
    pub(super) fn add_dockers_settings(
        &self,
        path: &Path,
        own: &DaemonArguments,
    ) -> Result<Option<(DaemonArguments, Values)>> {
        let given = self.parse(own.flags_of_file.clone())?;
        if is_given(&given, "config_file") {
            return Ok(None);
        }
        let mut file = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => File::parse(&text?)?,
        };
        let mut counted = Vec::new();
        for group in GROUPS {
            // An empty list in Shoal's file makes no flag, and still replaces Docker's list.
            let is_in_file = own.keys_of_file.iter().any(|key| group.contains(&key.as_str()));
            if !is_in_file && !group.iter().any(|key| self.has_setting(&given, key)) {
                counted.extend_from_slice(group);
            }
        }
        let ignored = file.keep_only(&counted);
        let mut flags = own.flags_of_file.clone();
        flags.extend(self.flags(&file, &given)?.into_iter().flat_map(|(_, flags)| flags));
        let (mut arguments, values) = self.settings(&self.parse(flags.clone())?)?;
        arguments.check().context("invalid settings")?;
        arguments.flags_of_file = flags;
        if !ignored.is_empty() {
            arguments.file_warning = Some(format!(
                "{} of {} have no effect: set them in {}",
                ignored.join(", "),
                path.display(),
                self.file.display()
            ));
        }
        Ok(Some((arguments, values)))
    }

    fn has_setting(&self, given: &ArgMatches, key: &str) -> bool {
        let flag = LISTS.iter().find(|(name, _)| *name == key).map_or(key, |(_, flag)| *flag);
        let daemon = self.command.find_subcommand("daemon").into_iter();
        let mut arguments = daemon.flat_map(clap::Command::get_arguments);
        arguments.any(|one| one.get_long() == Some(flag) && is_given(given, one.get_id().as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command};
    use std::{env, process};

    /// As Coolify's installer writes it.
    const INSTALLED: &str = r#"{
        "log-driver": "json-file",
        "log-opts": { "max-size": "10m", "max-file": "3" },
        "default-address-pools": [{ "base": "10.0.0.0/8", "size": 24 }]
    }"#;

    fn read(name: &str, own: &str, dockers: &str) -> (DaemonArguments, Values) {
        let directory = env::temp_dir().join(format!("shoal-{name}-{}", process::id()));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("own"), own).unwrap();
        fs::write(directory.join("dockers"), dockers).unwrap();
        let daemon = DaemonArguments::augment_args(Command::new("daemon"));
        let command = Command::new("shoal").subcommand(daemon);
        let given = ["shoal", "daemon"].map(Into::into).into();
        let mut configuration = Configuration::new(command, given, directory.join("own"));
        configuration.dockers_file = Some(directory.join("dockers"));
        let read = configuration.read_with_values().unwrap();
        fs::remove_dir_all(directory).unwrap();
        read
    }

    #[test]
    fn an_installers_settings_apply_unless_shoals_file_has_its_own() {
        let (arguments, values) = read("installed", "{}", INSTALLED);
        assert_eq!(values["log-opts"].len(), 2);
        assert_eq!(arguments.file_warning, None);
        let (arguments, values) = read("own-driver", r#"{"log-driver": "journald"}"#, INSTALLED);
        assert!(!values.contains_key("log-opts") && values.contains_key("default-address-pools"));
        assert!(arguments.file_warning.unwrap().contains("log-driver, log-opts of"));
    }

    #[test]
    fn an_empty_list_in_shoals_file_replaces_dockers_list() {
        let own = r#"{"default-address-pools": [], "log-opts": {}}"#;
        let (_, values) = read("empty", own, INSTALLED);
        assert!(!values.contains_key("log-opts") && !values.contains_key("default-address-pools"));
    }

    #[test]
    fn a_file_that_docker_has_left_neither_moves_the_data_nor_stops_the_daemon() {
        let left = r#"{"data-root": "/srv/docker", "hosts": ["tcp://0.0.0.0:2375"]}"#;
        for dockers in [left, r#"{"log-driver": "awslogs"}"#, "{"] {
            let (arguments, _) = read("left", "{}", dockers);
            assert_eq!(arguments.data_root, Path::new("/var/lib/shoal"));
            assert!(arguments.hosts.is_empty() && arguments.file_warning.is_some(), "{dockers}");
        }
    }
}
