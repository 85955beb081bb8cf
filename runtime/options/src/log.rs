//! Log drivers and their options (`--log-driver`, `--log-opt`), with Docker's defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_common::parse_bool;

use crate::attributes::Attributes;
use crate::fluentd::Fluentd;
use crate::gelf::Gelf;
use crate::size::size;
use crate::syslog::Syslog;

/// Log files of the driver `local`, and of the local copy if entries go elsewhere: size in bytes,
/// and number (Docker's defaults).
const LOCAL_SIZE: u64 = 20_000_000;
const LOCAL_FILES: u32 = 5;
/// Size of the buffer for entries with `mode=non-blocking`, in bytes (Docker's default).
const BUFFER: u64 = 1_000_000;

/// Names of the supported drivers.
pub const LOG_DRIVERS: [&str; 7] =
    ["fluentd", "gelf", "journald", "json-file", "local", "none", "syslog"];

/// Where a container's output goes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogDriver {
    /// Files of JSON lines, Docker's default.
    #[default]
    JsonFile,
    /// The same files, bounded and compressed by default.
    Local,
    /// Output is discarded.
    None,
    /// The host's journal.
    Journald,
    /// A syslog server.
    Syslog,
    /// A server for Graylog's format.
    Gelf,
    /// A Fluentd or Fluent Bit server.
    Fluentd,
}

impl LogDriver {
    fn named(name: &str) -> Result<LogDriver, String> {
        match name {
            "" | "json-file" => Ok(LogDriver::JsonFile),
            "local" => Ok(LogDriver::Local),
            "none" => Ok(LogDriver::None),
            "journald" => Ok(LogDriver::Journald),
            "syslog" => Ok(LogDriver::Syslog),
            "gelf" => Ok(LogDriver::Gelf),
            "fluentd" => Ok(LogDriver::Fluentd),
            "awslogs" | "gcplogs" | "splunk" => Err(format!(
                "log driver {name:?} is not supported (there are {})",
                LOG_DRIVERS.join(", ")
            )),
            // Docker's words. In Docker another name is that of a plugin.
            _ => Err(format!("error looking up logging plugin {name}: plugin {name:?} not found")),
        }
    }

    /// Docker's name of the driver.
    pub fn name(self) -> &'static str {
        match self {
            LogDriver::JsonFile => "json-file",
            LogDriver::Local => "local",
            LogDriver::None => "none",
            LogDriver::Journald => "journald",
            LogDriver::Syslog => "syslog",
            LogDriver::Gelf => "gelf",
            LogDriver::Fluentd => "fluentd",
        }
    }

    /// Whether entries are sent to another service.
    pub fn remote(self) -> bool {
        match self {
            LogDriver::JsonFile | LogDriver::Local | LogDriver::None => false,
            LogDriver::Journald | LogDriver::Syslog | LogDriver::Gelf | LogDriver::Fluentd => true,
        }
    }
}

/// A log driver with its parsed options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogConfig {
    /// Where output goes.
    pub driver: LogDriver,
    /// Whether no driver was named, so that the node's default driver is used.
    pub is_default: bool,
    /// The options as they were given.
    pub options: BTreeMap<String, String>,
    /// Whether the node keeps entries in files, from which `docker logs` reads them.
    pub kept: bool,
    /// Size in bytes at which a file is rotated; `None` for no limit.
    pub max_size: Option<u64>,
    /// How many files are kept, the current one included; at least 1.
    pub max_file: u32,
    /// Whether rotated files are compressed.
    pub compress: bool,
    /// Labels and variables that are added to entries.
    pub attributes: Attributes,
    /// Tag of the entries: a template until it is filled in for a container.
    pub tag: Option<String>,
    /// Size of the buffer in bytes. Entries that do not fit are dropped. `None`: the container
    /// waits until its entries are written.
    pub buffer: Option<u64>,
    /// Options of the driver `syslog`.
    pub syslog: Option<Syslog>,
    /// Options of the driver `gelf`.
    pub gelf: Option<Gelf>,
    /// Options of the driver `fluentd`.
    pub fluentd: Option<Fluentd>,
}

/// Docker's default: JSON files without a size limit.
impl Default for LogConfig {
    fn default() -> Self {
        Self {
            driver: LogDriver::JsonFile,
            is_default: true,
            options: BTreeMap::new(),
            kept: true,
            max_size: None,
            max_file: 1,
            compress: false,
            attributes: Attributes::default(),
            tag: None,
            buffer: None,
            syslog: None,
            gelf: None,
            fluentd: None,
        }
    }
}

impl LogConfig {
    /// Reads a driver's name and options as a user gave them.
    pub fn parse(name: &str, options: BTreeMap<String, String>) -> Result<LogConfig, String> {
        let driver = LogDriver::named(name)?;
        let is_default = name.is_empty();
        let mut config = LogConfig { driver, is_default, options, ..LogConfig::default() };
        if driver == LogDriver::None {
            config.kept = false;
            return Ok(config);
        }
        if driver != LogDriver::JsonFile {
            (config.max_size, config.max_file, config.compress) =
                (Some(LOCAL_SIZE), LOCAL_FILES, true);
        }
        for (key, value) in config.options.clone() {
            config.set(&key, &value)?;
        }
        match driver {
            LogDriver::Syslog => config.syslog = Some(Syslog::parse(&config.options)?),
            LogDriver::Gelf => config.gelf = Some(Gelf::parse(&config.options)?),
            LogDriver::Fluentd => config.fluentd = Some(Fluentd::parse(&config.options)?),
            _ => {}
        }
        config.attributes.check()?;
        config.check_compression()?;
        Ok(config)
    }

    /// Uses the node's default driver if none was named. Its default options are added to those
    /// that were given, also if the same driver was named.
    pub fn with_defaults(self, defaults: &LogConfig) -> Result<LogConfig, String> {
        let same = self.driver == defaults.driver;
        let mut options = defaults.options.clone();
        options.extend(self.options.clone());
        if !(same || self.is_default) {
            return Ok(self);
        }
        let merged = match same && options == self.options {
            true => self,
            false => LogConfig::parse(defaults.driver.name(), options)?,
        };
        let rotates_unasked =
            defaults.max_size.is_some() && !defaults.options.contains_key("max-size");
        Ok(if rotates_unasked { merged.rotated() } else { merged })
    }

    /// Gives a node's default for `json-file` the rotation that `local` has, unless it has a size.
    /// It is not among the options, as tools compare those with the ones that they gave.
    #[must_use]
    pub fn with_rotation(self) -> LogConfig {
        if self.max_size.is_some() { self } else { self.rotated() }
    }

    fn rotated(mut self) -> LogConfig {
        if self.driver == LogDriver::JsonFile {
            self.max_size.get_or_insert(LOCAL_SIZE);
            if !self.options.contains_key("max-file") {
                self.max_file = LOCAL_FILES;
            }
        }
        self
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let bad = |wanted: &str| format!("log option {key}={value}: not {wanted}");
        let list = || value.split(',').filter(|v| !v.is_empty()).map(str::to_owned).collect();
        let given = || Some(value.to_owned()).filter(|v| !v.is_empty());
        let bytes = || size(value, 1000.0).ok_or_else(|| bad("a size such as 10m"));
        let number = || value.parse().ok().filter(|n| *n > 0).ok_or_else(|| bad("a number from 1"));
        let flag = || parse_bool(value).ok_or_else(|| bad("true or false"));
        let files = !self.driver.remote();
        match key {
            "max-size" if files => self.max_size = Some(bytes()?),
            "max-file" if files => self.max_file = number()?,
            "compress" if files => self.compress = flag()?,
            "cache-max-size" if !files => self.max_size = Some(bytes()?),
            "cache-max-file" if !files => self.max_file = number()?,
            "cache-compress" if !files => self.compress = flag()?,
            "cache-disabled" if !files => self.kept = !flag()?,
            // Docker accepts these for every driver. Drivers that write files need no cache.
            "cache-max-size" | "cache-max-file" | "cache-compress" | "cache-disabled" => {}
            "labels" => self.attributes.labels = list(),
            "labels-regex" => self.attributes.labels_regex = given(),
            "env" => self.attributes.env = list(),
            "env-regex" => self.attributes.env_regex = given(),
            "tag" => self.tag = given(),
            "mode" => match value {
                "" | "blocking" => {}
                "non-blocking" => self.buffer = self.buffer.or(Some(BUFFER)),
                _ => return Err(bad("blocking or non-blocking")),
            },
            "max-buffer-size" => {
                let blocking = self.options.get("mode").is_none_or(|m| m != "non-blocking");
                if blocking {
                    return Err(
                        "log option max-buffer-size is only supported with mode=non-blocking"
                            .to_owned(),
                    );
                }
                self.buffer = Some(size(value, 1024.0).ok_or_else(|| bad("a size such as 4m"))?);
            }
            _ if self.has_own_option(key) => {}
            _ => {
                return Err(format!(
                    "unknown log opt '{key}' for {} log driver",
                    self.driver.name()
                ));
            }
        }
        Ok(())
    }

    /// Whether the option is one that only this driver has.
    fn has_own_option(&self, key: &str) -> bool {
        match self.driver {
            LogDriver::Syslog => Syslog::has_option(key),
            LogDriver::Gelf => Gelf::has_option(key),
            LogDriver::Fluentd => Fluentd::has_option(key),
            _ => false,
        }
    }

    fn check_compression(&mut self) -> Result<(), String> {
        if !self.compress || (self.max_file > 1 && self.max_size.is_some()) {
            return Ok(());
        }
        let requested =
            ["compress", "cache-compress"].iter().any(|key| self.options.contains_key(*key));
        if requested {
            return Err("log option compress cannot be true when max-file is less than 2 or max-size is not set"
                .to_owned());
        }
        self.compress = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, options: &[(&str, &str)]) -> Result<LogConfig, String> {
        let options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        LogConfig::parse(name, options.collect())
    }

    #[test]
    fn a_nodes_defaults_count_for_its_driver_only() {
        let defaults = parse("local", &[("max-size", "1m"), ("max-file", "2")]).unwrap();
        let merged = |name: &str, options: &[(&str, &str)]| {
            let merged = parse(name, options).unwrap().with_defaults(&defaults).unwrap();
            (merged.driver, merged.max_size, merged.max_file)
        };
        assert_eq!(merged("", &[]), (LogDriver::Local, Some(1_000_000), 2));
        assert_eq!(merged("", &[("max-file", "3")]), (LogDriver::Local, Some(1_000_000), 3));
        assert_eq!(merged("local", &[("max-size", "2m")]), (LogDriver::Local, Some(2_000_000), 2));
        assert_eq!(merged("json-file", &[]), (LogDriver::JsonFile, None, 1));
        let changed = LogConfig { max_file: 7, ..LogConfig::default() };
        assert_eq!(changed.clone().with_defaults(&LogConfig::default()), Ok(changed));
    }

    #[test]
    fn every_driver_has_dockers_defaults() {
        assert_eq!(parse("", &[]), Ok(LogConfig::default()));
        let kept = |name: &str| {
            let config = parse(name, &[]).unwrap();
            (config.kept, config.max_size, config.max_file, config.compress)
        };
        assert_eq!(kept("json-file"), (true, None, 1, false));
        for name in ["local", "journald", "syslog", "fluentd"] {
            assert_eq!(kept(name), (true, Some(20_000_000), 5, true), "{name}");
        }
        assert!(!parse("none", &[("max-size", "1m")]).unwrap().kept);
        assert!(!parse("syslog", &[("cache-disabled", "true")]).unwrap().kept);
        assert!(!parse("local", &[("max-file", "1")]).unwrap().compress);
    }

    #[test]
    fn options_of_json_files_are_read() {
        let all = [
            ("max-size", "10m"),
            ("max-file", "3"),
            ("compress", "true"),
            ("labels", "a,b"),
            ("env-regex", "^X"),
            ("tag", "{{.Name}}"),
            ("mode", "non-blocking"),
            ("max-buffer-size", "2m"),
        ];
        let config = parse("json-file", &all).unwrap();
        let files = (config.max_size, config.max_file, config.compress, config.buffer);
        assert_eq!(files, (Some(10_000_000), 3, true, Some(2 << 20)));
        assert_eq!(config.attributes.labels, ["a", "b"]);
        assert_eq!(config.tag.as_deref(), Some("{{.Name}}"));
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (name, options, reason) in [
            ("splunk", &[][..], "log driver \"splunk\" is not supported"),
            ("gelf", &[], "gelf-address is a required parameter"),
            ("fluentd", &[("gelf-address", "udp://a:1")], "unknown log opt 'gelf-address'"),
            ("loki", &[], "error looking up logging plugin loki: plugin \"loki\" not found"),
            (
                "json-file",
                &[("max-sise", "1m")],
                "unknown log opt 'max-sise' for json-file log driver",
            ),
            ("json-file", &[("max-size", "-1")], "max-size=-1: not a size"),
            ("json-file", &[("max-file", "0")], "max-file=0: not a number from 1"),
            ("json-file", &[("compress", "true")], "compress cannot be true"),
            ("json-file", &[("compress", "yes"), ("max-size", "1m")], "compress=yes"),
            ("json-file", &[("max-buffer-size", "1m")], "only supported with mode=non-blocking"),
            ("json-file", &[("syslog-facility", "user")], "unknown log opt 'syslog-facility'"),
            ("local", &[("gelf-address", "a")], "unknown log opt 'gelf-address' for local"),
            ("journald", &[("max-size", "1m")], "unknown log opt 'max-size' for journald"),
            ("journald", &[("labels-regex", "(")], "not a regular expression"),
            ("syslog", &[("syslog-facility", "mine")], "syslog-facility=mine"),
        ] {
            let error = parse(name, options).unwrap_err();
            assert!(error.contains(reason), "{name} {options:?}: {error}");
        }
    }

    #[test]
    fn what_an_older_version_stored_is_read() {
        let stored = r#"{"max_size":1000,"max_file":2}"#;
        let config: LogConfig = serde_json::from_str(stored).unwrap();
        let expected = LogConfig { max_size: Some(1000), max_file: 2, ..LogConfig::default() };
        assert_eq!(config, expected);
    }

    #[test]
    fn a_node_rotates_logs_without_adding_options() {
        let defaults = parse("json-file", &[]).unwrap().with_rotation();
        for (given, size, files) in [
            (&[][..], LOCAL_SIZE, 5),
            (&[("max-file", "2")], LOCAL_SIZE, 2),
            (&[("max-size", "1k")], 1000, 5),
        ] {
            let log = parse("", given).unwrap().with_defaults(&defaults).unwrap();
            assert_eq!(
                (log.max_size, log.max_file, log.options.len()),
                (Some(size), files, given.len())
            );
            assert_eq!(log.clone().with_defaults(&defaults), Ok(log));
        }
    }
}
