//! Flags of dockerd that choose nothing here. A value that says what Shoal does anyway is accepted,
//! and every other one is refused with the reason. They are in no help; `docs/reference/compatibility.md` lists them.
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};
use shoal_common::parse_bool;

/// Such a flag. Its key in the configuration file is its name, or is in `LISTS` there.
pub(crate) struct Fixed {
    flag: &'static str,
    accepts: Accepts,
    /// Why it can have no other value.
    why: &'static str,
}

#[derive(Clone, Copy)]
enum Accepts {
    /// It is a switch, and may have these values.
    Switch(&'static [bool]),
    /// These values, and the empty one.
    Values(&'static [&'static str]),
    /// Every value.
    Any,
}

const OFF: Accepts = Accepts::Switch(&[false]);
const ON: Accepts = Accepts::Switch(&[true]);
const EITHER: Accepts = Accepts::Switch(&[false, true]);
const NOTHING: Accepts = Accepts::Values(&[]);

const NO_CONTAINERD: &str = "Shoal runs containers itself, without containerd";
const OWN_RUNTIME: &str = "Shoal runs containers itself, and calls no other runtime";
const NO_RULES: &str = "Shoal forwards packets in eBPF, and writes no firewall rules";
const NO_PROXY: &str = "published ports are open at every address without a proxy process";
const NO_REAL_TIME: &str = "containers get no real-time scheduling";
const NO_TICKS: &str = "Raft's timeouts follow the measured round trip between managers";
const GATEWAY: &str =
    "the host is the gateway of the default bridge, at the address of --bip or --bip6";

const fn fixed(flag: &'static str, accepts: Accepts, why: &'static str) -> Fixed {
    Fixed { flag, accepts, why }
}

const fn only(flag: &'static str, values: &'static [&'static str], why: &'static str) -> Fixed {
    fixed(flag, Accepts::Values(values), why)
}

const FIXED: &[Fixed] = &[
    fixed("add-runtime", NOTHING, OWN_RUNTIME),
    fixed("allow-direct-routing", OFF, "other hosts reach containers only at published ports"),
    fixed("allow-nondistributable-artifacts", Accepts::Any, "all layers are pushed"),
    fixed("api-cors-header", NOTHING, "other sites' pages must not use the API; use a proxy"),
    fixed("bridge-accept-fwmark", NOTHING, NO_RULES),
    fixed("containerd", NOTHING, NO_CONTAINERD),
    fixed("containerd-namespace", NOTHING, NO_CONTAINERD),
    fixed("containerd-plugins-namespace", NOTHING, NO_CONTAINERD),
    only("cpu-rt-period", &["0"], NO_REAL_TIME),
    only("cpu-rt-runtime", &["0"], NO_REAL_TIME),
    fixed("cri-containerd", OFF, NO_CONTAINERD),
    fixed("default-gateway", NOTHING, GATEWAY),
    fixed("default-gateway-v6", NOTHING, GATEWAY),
    only("default-runtime", &["runc", "crun", "io.containerd.runc.v2", "shoal"], OWN_RUNTIME),
    only("exec-opt", &["native.cgroupdriver=cgroupfs"], "Shoal makes its cgroups itself"),
    fixed("experimental", OFF, "Shoal has none of Docker's experimental features"),
    only(
        "feature",
        &["buildkit=false", "cdi=false", "cdi=true", "containerd-snapshotter=false"],
        "Shoal has no BuildKit and no containerd, and always reads --cdi-spec-dir",
    ),
    fixed("firewall-backend", NOTHING, NO_RULES),
    fixed("init-path", NOTHING, "the init process of --init is part of the shoal binary"),
    fixed("ip-forward", EITHER, "containers do not need IP forwarding on the host"),
    fixed("ip-forward-no-drop", EITHER, NO_RULES),
    fixed("ip-masq", ON, "packets of containers leave with an address of the host; see macvlan"),
    fixed("ip6tables", OFF, NO_RULES),
    fixed("iptables", OFF, NO_RULES),
    only("log-format", &["text"], "the daemon's log is text; journalctl -o json converts it"),
    only("min-api-version", &["1.24"], "every version of the API from 1.24 on is served"),
    only("network-control-plane-mtu", &["1500"], "nodes talk by TCP, which finds the MTU itself"),
    only("network-diagnostic-port", &["0"], "shoal lb and shoal overlay show the network's state"),
    only("oom-score-adjust", &["-500"], "the daemon keeps a negative score that it starts with"),
    fixed("restart", ON, "the restart policy of each container decides"),
    fixed("rootless", OFF, "loading eBPF programs needs root"),
    fixed("selinux-enabled", OFF, "containers get no SELinux labels"),
    only("shutdown-timeout", &["15"], "containers keep running when the daemon stops"),
    only("storage-driver", &["overlay2"], "layers are always mounted with overlayfs"),
    fixed("storage-opt", NOTHING, "the store of layers has no options and no quotas"),
    only("swarm-raft-election-tick", &["0", "10"], NO_TICKS),
    only("swarm-raft-heartbeat-tick", &["0", "1"], NO_TICKS),
    fixed("userland-proxy", OFF, NO_PROXY),
    fixed("userland-proxy-path", NOTHING, NO_PROXY),
    fixed("userns-remap", NOTHING, "containers run in the host's user namespace; see --user"),
];

/// The flags that have a short form.
const SHORT: [(&str, char); 2] = [("restart", 'r'), ("storage-driver", 's')];

/// Whether this is the name of such a flag.
pub(crate) fn is_fixed(flag: &str) -> bool {
    FIXED.iter().any(|fixed| fixed.flag == flag)
}

impl Fixed {
    fn argument(&'static self) -> Arg {
        let short = SHORT.iter().find(|(flag, _)| *flag == self.flag).map(|(_, short)| *short);
        let argument = Arg::new(self.flag).long(self.flag).short(short).hide(true);
        let argument = argument.action(ArgAction::Append);
        let argument = argument.value_parser(move |value: &str| self.check(value));
        match self.accepts {
            Accepts::Switch(_) => {
                let argument = argument.value_name("BOOL").num_args(0..=1);
                argument.require_equals(true).default_missing_value("true")
            }
            _ => argument.value_name("VALUE").allow_negative_numbers(true),
        }
    }

    fn check(&self, value: &str) -> Result<(), String> {
        let only = match self.accepts {
            Accepts::Any => return Ok(()),
            Accepts::Switch(values) => match parse_bool(&value.to_ascii_lowercase()) {
                Some(on) if values.contains(&on) => return Ok(()),
                Some(on) => (!on).to_string(),
                None => return Err("expected true or false".to_owned()),
            },
            Accepts::Values(values) if value.is_empty() || values.contains(&value) => return Ok(()),
            Accepts::Values([]) => return Err(format!("it is not supported: {}", self.why)),
            Accepts::Values(values) => values.join(" or "),
        };
        Err(format!("only {only} is supported: {}", self.why))
    }
}

/// All of these flags. They are checked as they are parsed, and nothing is kept.
#[derive(Debug)]
pub(crate) struct FixedArguments;

impl Args for FixedArguments {
    fn augment_args(command: Command) -> Command {
        command.args(FIXED.iter().map(Fixed::argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for FixedArguments {
    fn from_arg_matches(_: &ArgMatches) -> Result<Self, Error> {
        Ok(FixedArguments)
    }

    fn update_from_arg_matches(&mut self, _: &ArgMatches) -> Result<(), Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::key_of;

    #[test]
    fn the_manual_lists_each_of_these_flags() {
        let manual = include_str!("../../../../docs/reference/compatibility.md");
        for Fixed { flag, .. } in FIXED {
            assert!(manual.contains(&format!("`{}`", key_of(flag).unwrap())), "{flag}");
        }
    }
}
