//! The daemon's settings: flags, and the keys of a file in the format of dockerd's `daemon.json`.
//!
//! The file's keys are turned into flags, and all flags are parsed together. So a value in the file
//! is checked like one on the command line, and a new flag needs nothing here.
mod dockers_file;
mod file;

use crate::arguments::{DaemonArguments, fixed::is_fixed};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, parser::ValueSource};
use file::File;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs,
    io::ErrorKind,
    path::PathBuf,
};

/// Keys whose names differ from their flags: mostly those that have lists.
const LISTS: &[(&str, &str)] = &[
    ("hosts", "host"),
    ("cluster-hosts", "cluster-host"),
    ("read-only-hosts", "read-only-host"),
    ("labels", "label"),
    ("host-gateway-ips", "host-gateway-ip"),
    ("insecure-registries", "insecure-registry"),
    ("registry-mirrors", "registry-mirror"),
    ("node-generic-resources", "node-generic-resource"),
    ("authorization-plugins", "authorization-plugin"),
    ("log-opts", "log-opt"),
    ("default-ulimits", "default-ulimit"),
    ("plugin-dirs", "plugin-dir"),
    ("default-address-pools", "default-address-pool"),
    ("default-network-opts", "default-network-opt"),
    ("runtimes", "add-runtime"),
    ("cdi-spec-dirs", "cdi-spec-dir"),
    ("exec-opts", "exec-opt"),
    ("storage-opts", "storage-opt"),
    ("containerd-plugin-namespace", "containerd-plugins-namespace"),
    ("dns-opts", "dns-opt"),
    ("dns-forwards", "dns-forward"),
    ("lb-timeouts", "lb-timeout"),
    ("overlay-without-offloads", "overlay-without-offload"),
];

/// Lists whose defaults an empty list turns off. The flag then gets an empty value, which names no
/// directory. Any other empty list is the same as a missing key, as in dockerd.
const WITH_DEFAULTS: [&str; 2] = ["cdi-spec-dir", "plugin-dir"];

/// Flags that are no settings.
const NO_SETTINGS: [&str; 2] = ["config-file", "teardown"];

/// Keys that dockerd does not check, either. They configure what Shoal does not have.
const UNCHECKED: [&str; 2] = ["features", "builder"];

/// The key in the file for a flag. `None` if the flag is no setting.
pub(crate) fn key_of(flag: &str) -> Option<&str> {
    let listed = LISTS.iter().find(|(_, name)| *name == flag);
    let key = listed.map_or(flag, |(key, _)| *key);
    (!NO_SETTINGS.contains(&flag)).then_some(key)
}

/// The values of the settings, by their keys in the file.
pub(crate) type Values = BTreeMap<String, Vec<OsString>>;

/// Where the settings come from. They can be read again.
#[derive(Clone, Debug)]
pub(crate) struct Configuration {
    command: Command,
    given: Vec<OsString>,
    file: PathBuf,
    /// Docker's own file, if it counts on this host.
    dockers_file: Option<PathBuf>,
}

impl Configuration {
    /// `command` is the whole program's, and `given` its arguments, beginning with its name. A file
    /// that is not named there may be missing.
    pub(crate) fn new(command: Command, given: Vec<OsString>, file: PathBuf) -> Configuration {
        Configuration { command, given, file, dockers_file: None }
    }

    /// The settings of a command line alone, without any file.
    pub(crate) fn of_flags(command: Command, given: Vec<OsString>) -> Result<DaemonArguments> {
        let matches = Configuration::new(command, given, PathBuf::new()).parse(Vec::new())?;
        Ok(DaemonArguments::from_arg_matches(&matches)?)
    }

    /// Reads the present settings.
    ///
    /// # Errors
    /// If the file cannot be read, or has unknown keys, invalid values, or keys that are on the
    /// command line, too.
    pub(crate) fn read(&self) -> Result<DaemonArguments> {
        Ok(self.read_with_values()?.0)
    }

    /// Like [`Self::read`], with the settings as they were given.
    pub(crate) fn read_with_values(&self) -> Result<(DaemonArguments, Values)> {
        let (mut own, values) = self.read_own()?;
        let Some(path) = &self.dockers_file else { return Ok((own, values)) };
        match self.add_dockers_settings(path, &own) {
            Ok(Some(completed)) => return Ok(completed),
            Ok(None) => {}
            // A file that Docker has left behind must not keep the daemon from starting.
            Err(error) => {
                own.file_warning = Some(format!("{} is ignored: {error:#}", path.display()))
            }
        }
        Ok((own, values))
    }

    fn read_own(&self) -> Result<(DaemonArguments, Values)> {
        let given = self.parse(Vec::new())?;
        let text = match fs::read(&self.file) {
            Err(e) if e.kind() == ErrorKind::NotFound && !is_given(&given, "config_file") => {
                return self.settings(&given);
            }
            read => read.map_err(anyhow::Error::from),
        };
        let completed = text.and_then(|text| {
            let file = File::parse(&text)?;
            let flags = self.flags(&file, &given)?;
            let refusals = flags.iter().filter_map(|(key, flags)| {
                let refusal = self.parse(flags.clone()).err()?;
                Some(format!("{key}{}: {refusal}", file.line_of(key)))
            });
            let refusals: Vec<String> = refusals.collect();
            ensure!(refusals.is_empty(), "{}", refusals.join("\n"));
            let flags: Flags = flags.into_iter().flat_map(|(_, flags)| flags).collect();
            let (mut arguments, values) = self.settings(&self.parse(flags.clone())?)?;
            arguments.flags_of_file = flags;
            arguments.keys_of_file =
                file.settings().iter().map(|(key, _)| (*key).to_owned()).collect();
            Ok((arguments, values))
        });
        completed.with_context(|| {
            format!("unable to configure the daemon with file {}", self.file.display())
        })
    }

    fn settings(&self, matches: &ArgMatches) -> Result<(DaemonArguments, Values)> {
        let daemon = self.command.find_subcommand("daemon").context("there is no daemon")?;
        let values = daemon.get_arguments().filter_map(|argument| {
            let values = matches.try_get_raw(argument.get_id().as_str()).ok()??;
            Some((key_of(argument.get_long()?)?.to_owned(), values.map(OsString::from).collect()))
        });
        Ok((DaemonArguments::from_arg_matches(matches)?, values.collect()))
    }

    /// The daemon's part of the command line, with further flags at its end.
    fn parse(&self, further: Flags) -> Result<ArgMatches> {
        let all = self.given.iter().cloned().chain(further);
        // As in dockerd, `--debug=false` is a flag, and of a repeated flag the last one counts.
        let command = self.command.clone().args_override_self(true);
        let command = command.mut_subcommand("daemon", shoal_cli::with_switch_values);
        let parsed = command.try_get_matches_from(all).map_err(|refusal| {
            // Without the advice to read the help.
            let text = refusal.to_string();
            let first = text.lines().next().unwrap_or_default();
            anyhow!("{}", first.strip_prefix("error: ").unwrap_or(first))
        })?;
        match parsed.subcommand() {
            Some(("daemon", daemon)) => Ok(daemon.clone()),
            _ => bail!("this is not the command line of a daemon"),
        }
    }

    /// The flags for each key of a file.
    fn flags<'a>(&self, file: &'a File, given: &ArgMatches) -> Result<Vec<(&'a str, Flags)>> {
        let daemon = self.command.find_subcommand("daemon").context("there is no daemon")?;
        let mut flags = Vec::new();
        let (mut unknown, mut conflicts) = (Vec::new(), Vec::new());
        for (key, value) in file.settings() {
            let listed = LISTS.iter().find(|(name, _)| *name == key);
            let flag = listed.map_or(key, |(_, flag)| *flag);
            let argument = daemon.get_arguments().find(|a| a.get_long() == Some(flag));
            let Some(argument) = argument.filter(|_| !NO_SETTINGS.contains(&flag)) else {
                unknown.extend((!UNCHECKED.contains(&key)).then_some(key));
                continue;
            };
            // Flag and key cannot contradict each other if they choose nothing.
            if !is_fixed(flag) && is_given(given, argument.get_id().as_str()) {
                conflicts.push(conflict(key, argument, given, value));
                continue;
            }
            // Such a key is refused with its reason, whatever its value looks like.
            let whole = || is_fixed(flag).then(|| vec![value.to_string()]);
            let found: Option<Flags> = match argument.get_action() {
                ArgAction::SetTrue => value.as_bool().map(|on| match on {
                    true => vec![format!("--{flag}").into()],
                    false => Vec::new(),
                }),
                _ if WITH_DEFAULTS.contains(&flag)
                    && value.as_array().is_some_and(Vec::is_empty) =>
                {
                    Some(vec![format!("--{flag}=").into()])
                }
                _ => file::flag_values(value).or_else(whole).map(|values| {
                    values.into_iter().map(|value| format!("--{flag}={value}").into()).collect()
                }),
            };
            let found =
                found.with_context(|| format!("{key}{}: wrong type of value", file.line_of(key)));
            flags.push((key, found?));
        }
        if !unknown.is_empty() {
            let keys = unknown.join(", ");
            bail!("the following directives don't match any configuration option: {keys}");
        }
        if !conflicts.is_empty() {
            bail!(
                "the following directives are specified both as a flag and in the configuration \
                 file: {}",
                conflicts.join(", ")
            );
        }
        Ok(flags)
    }
}

type Flags = Vec<OsString>;

/// dockerd's words for a key that is on the command line, too.
fn conflict(key: &str, argument: &Arg, given: &ArgMatches, value: &Value) -> String {
    let values = given.get_raw(argument.get_id().as_str()).into_iter().flatten();
    let values = values.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ");
    let from_flag = match argument.get_action() {
        ArgAction::Append => format!("[{values}]"),
        _ => values,
    };
    // The URL of a proxy may contain a password.
    let shown = |text: String| if text.contains('@') { "xxxxx".to_owned() } else { text };
    let from_file = file::as_go_prints(value);
    format!("{key}: (from flag: {}, from file: {})", shown(from_flag), shown(from_file))
}

/// Whether an argument is on the command line.
fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id) == Some(ValueSource::CommandLine)
}

#[cfg(test)]
mod tests;
