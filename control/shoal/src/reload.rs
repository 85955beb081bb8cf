//! Reads the configuration again at SIGHUP, and applies the settings that dockerd reloads, too:
//! labels, the log's level, authorization plugins, and how registries are reached. The log names
//! other settings that have changed. A faulty configuration changes nothing.
use crate::{
    configuration::{Configuration, Values},
    logging::NodeLog,
    membership::Membership,
};
use anyhow::Result;
use shoal_api::ApiContext;
use std::{collections::BTreeSet, sync::Arc};
use tokio::signal::unix::{SignalKind, signal};

/// The keys that [`Reload::apply`] applies.
const APPLIED: &[&str] = &[
    "authorization-plugins",
    "debug",
    "http-proxy",
    "https-proxy",
    "insecure-registries",
    "labels",
    "log-level",
    "max-concurrent-downloads",
    "max-concurrent-uploads",
    "max-download-attempts",
    "no-proxy",
    "registry-mirrors",
];

/// What is needed to change settings.
pub(crate) struct Reload {
    configuration: Configuration,
    /// The settings at the daemon's start.
    started: Values,
}

impl Reload {
    pub(crate) fn new(configuration: Configuration) -> Reload {
        let started = configuration.read_with_values().map(|(_, values)| values);
        Reload { configuration, started: started.unwrap_or_default() }
    }

    /// Waits for signals until the task is aborted.
    pub(crate) async fn run(self, ctx: ApiContext, membership: Arc<Membership>) {
        let mut hangups = match signal(SignalKind::hangup()) {
            Ok(hangups) => hangups,
            Err(error) => return tracing::error!(%error, "SIGHUP cannot be received"),
        };
        while hangups.recv().await.is_some() {
            match self.apply(&ctx, &membership) {
                Ok(values) => match needing_restart(&self.started, &values).join(", ") {
                    keys if keys.is_empty() => tracing::info!("the configuration was read again"),
                    keys => tracing::warn!(
                        "the configuration was read again, but these changes need a restart of the \
                         daemon: {keys}"
                    ),
                },
                Err(error) => tracing::error!("the configuration stays as it was: {error:#}"),
            }
        }
    }

    fn apply(&self, ctx: &ApiContext, membership: &Membership) -> Result<Values> {
        let (arguments, values) = self.configuration.read_with_values()?;
        let settings = arguments.settings()?;
        let labels = settings.labels.clone();
        NodeLog::get().configure(arguments.level());
        membership.set_engine_labels(labels);
        ctx.authorization.set_plugins(arguments.authorization_plugins);
        let registries = arguments.registries.config();
        shoal_manager::use_proxies_of(&registries);
        ctx.puller.registries().set_config(registries);
        ctx.set_settings(settings);
        Ok(values)
    }
}

/// The keys that were added, changed or removed, and that only a start applies.
fn needing_restart<'a>(started: &'a Values, now: &'a Values) -> Vec<&'a str> {
    let keys: BTreeSet<&str> = started.keys().chain(now.keys()).map(String::as_str).collect();
    let waits = |key: &&str| !APPLIED.contains(key) && started.get(*key) != now.get(*key);
    keys.into_iter().filter(waits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::DaemonArguments;
    use clap::{Args, Command};
    use std::{env, fs, process};

    #[test]
    fn only_changes_that_are_not_applied_need_a_restart() {
        let file = env::temp_dir().join(format!("shoal-reload-{}", process::id()));
        let daemon = DaemonArguments::augment_args(Command::new("daemon"));
        let (program, given) = (Command::new("shoal").subcommand(daemon), ["shoal", "daemon"]);
        let configuration = Configuration::new(program, given.map(Into::into).into(), file.clone());
        let [started, now] = [
            r#"{ "dns": ["192.0.2.53"], "data-root": "/srv", "labels": ["a=b"] }"#,
            r#"{ "ui": true, "metrics-addr": "127.0.0.1:9400", "data-root": "/srv", "debug": true,
                 "insecure-registries": ["r.example"] }"#,
        ]
        .map(|text| {
            fs::write(&file, text).unwrap();
            configuration.read_with_values().unwrap().1
        });
        fs::remove_file(&file).unwrap();
        assert_eq!(needing_restart(&started, &now), ["dns", "metrics-addr", "ui"]);
    }
}
