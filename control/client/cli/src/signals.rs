//! Passes the signals that this program receives on to a container (`--sig-proxy`).
use crate::{client::Client, text::escape};
use rustix::process::Signal;
use shoal_common::boxed;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
};

/// The signals that a program can catch, without those that concern only itself: SIGCHLD, SIGPIPE,
/// SIGURG, errors of its code, and SIGWINCH. Docker passes the last one on, too, and some web
/// servers end when they receive it.
const PASSED: &[(Signal, &str)] = &[
    (Signal::HUP, "HUP"),
    (Signal::INT, "INT"),
    (Signal::QUIT, "QUIT"),
    (Signal::TRAP, "TRAP"),
    (Signal::ABORT, "ABRT"),
    (Signal::USR1, "USR1"),
    (Signal::USR2, "USR2"),
    (Signal::ALARM, "ALRM"),
    (Signal::TERM, "TERM"),
    (Signal::CONT, "CONT"),
    (Signal::TSTP, "TSTP"),
    (Signal::TTIN, "TTIN"),
    (Signal::TTOU, "TTOU"),
    (Signal::XCPU, "XCPU"),
    (Signal::XFSZ, "XFSZ"),
    (Signal::VTALARM, "VTALRM"),
    (Signal::PROF, "PROF"),
    (Signal::IO, "IO"),
    #[cfg(target_os = "linux")]
    (Signal::POWER, "PWR"),
    (Signal::SYS, "SYS"),
];

/// Passes signals on until it is dropped.
pub(crate) struct SignalProxy {
    /// One for each signal.
    _tasks: JoinSet<()>,
}

impl SignalProxy {
    /// From now on signals are for the container. They do not end this program any more.
    pub(crate) fn start(client: &Client, container: &str) -> SignalProxy {
        let mut tasks = JoinSet::new();
        for (number, name) in PASSED.iter().copied() {
            // Fails for a signal that this system does not have.
            let Ok(mut received) = signal(SignalKind::from_raw(number.as_raw())) else { continue };
            let (client, path) = (client.clone(), kill_path(container, Some(name)));
            tasks.spawn(boxed(async move {
                while received.recv().await.is_some() {
                    // A container that has ended needs no signal.
                    let _ = client.post_empty(&path).await;
                }
            }));
        }
        SignalProxy { _tasks: tasks }
    }
}

/// The path of a request that sends a signal.
pub(crate) fn kill_path(container: &str, signal: Option<&str>) -> String {
    let signal = signal.map(|signal| format!("?signal={}", escape(signal))).unwrap_or_default();
    format!("/containers/{}/kill{signal}", escape(container))
}
