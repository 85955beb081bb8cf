//! System call filters of users, in the format of Docker's profiles: that of the OCI configuration,
//! with conditions for architectures, capabilities and kernels.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

/// Maximum size of a profile, bytes. Docker's own has 15 KiB.
const MAX_PROFILE: usize = 256 << 10;

const ACTIONS: [&str; 8] = [
    "SCMP_ACT_ALLOW",
    "SCMP_ACT_ERRNO",
    "SCMP_ACT_KILL",
    "SCMP_ACT_KILL_PROCESS",
    "SCMP_ACT_KILL_THREAD",
    "SCMP_ACT_LOG",
    "SCMP_ACT_TRACE",
    "SCMP_ACT_TRAP",
];
const OPERATORS: [&str; 7] = [
    "SCMP_CMP_EQ",
    "SCMP_CMP_GE",
    "SCMP_CMP_GT",
    "SCMP_CMP_LE",
    "SCMP_CMP_LT",
    "SCMP_CMP_MASKED_EQ",
    "SCMP_CMP_NE",
];
const ARCHITECTURES: [&str; 17] = [
    "SCMP_ARCH_AARCH64",
    "SCMP_ARCH_ARM",
    "SCMP_ARCH_LOONGARCH64",
    "SCMP_ARCH_MIPS",
    "SCMP_ARCH_MIPS64",
    "SCMP_ARCH_MIPS64N32",
    "SCMP_ARCH_MIPSEL",
    "SCMP_ARCH_MIPSEL64",
    "SCMP_ARCH_MIPSEL64N32",
    "SCMP_ARCH_PPC",
    "SCMP_ARCH_PPC64",
    "SCMP_ARCH_PPC64LE",
    "SCMP_ARCH_RISCV64",
    "SCMP_ARCH_S390",
    "SCMP_ARCH_S390X",
    "SCMP_ARCH_X32",
    "SCMP_ARCH_X86",
];
const FLAGS: [&str; 4] = [
    "SECCOMP_FILTER_FLAG_LOG",
    "SECCOMP_FILTER_FLAG_SPEC_ALLOW",
    "SECCOMP_FILTER_FLAG_TSYNC",
    "SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV",
];
const X86_64: &str = "SCMP_ARCH_X86_64";

/// Properties of the host that a profile's conditions refer to, besides capabilities.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Architecture as the kernel names it (`uname -m`).
    pub machine: String,
    /// Release of the kernel (`uname -r`).
    pub kernel: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u32>,
    #[serde(default)]
    architectures: Vec<String>,
    #[serde(default)]
    arch_map: Vec<Family>,
    #[serde(default)]
    flags: Vec<String>,
    listener_path: Option<String>,
    #[serde(default)]
    syscalls: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Family {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    names: Option<Vec<String>>,
    name: Option<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    includes: Option<Condition>,
    excludes: Option<Condition>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u32,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    arches: Option<Vec<String>>,
    caps: Option<Vec<String>>,
    min_kernel: Option<String>,
}

/// Resolves a profile for a container with these capabilities on this host. Returns the
/// `linux.seccomp` object of the OCI configuration. `encoded` is the profile in base64, as in the
/// API.
pub fn seccomp(
    encoded: &str,
    capabilities: &BTreeSet<String>,
    host: &Host,
) -> Result<Value, String> {
    let wrong = |reason: String| format!("the seccomp profile is not valid: {reason}");
    let text = STANDARD.decode(encoded).map_err(|e| wrong(format!("not base64: {e}")))?;
    if text.len() > MAX_PROFILE {
        return Err(wrong(format!("it has more than {MAX_PROFILE} bytes")));
    }
    let profile: Profile = serde_json::from_slice(&text).map_err(|e| wrong(e.to_string()))?;
    profile.resolve(capabilities, host).map_err(wrong)
}

impl Profile {
    fn resolve(self, capabilities: &BTreeSet<String>, host: &Host) -> Result<Value, String> {
        known(&self.default_action, &ACTIONS, "defaultAction")?;
        self.flags.iter().try_for_each(|flag| known(flag, &FLAGS, "flag"))?;
        if self.listener_path.is_some_and(|path| !path.is_empty()) {
            return Err("listenerPath is not supported".to_owned());
        }
        if !self.architectures.is_empty() && !self.arch_map.is_empty() {
            return Err("use either 'architectures' or 'archMap'".to_owned());
        }
        let mut rules = Vec::new();
        for rule in self.syscalls {
            let applies = rule.applies(capabilities, host)?;
            let oci = rule.oci()?;
            rules.extend(applies.then_some(oci));
        }
        let mut architectures = self.architectures;
        for Family { architecture, sub_architectures } in self.arch_map {
            if docker_name(&architecture) == Some(docker_machine(&host.machine)) {
                architectures.push(architecture);
                architectures.extend(sub_architectures.into_iter().flatten());
            }
        }
        for architecture in &architectures {
            if architecture != X86_64 {
                known(architecture, &ARCHITECTURES, "architecture")?;
            }
        }
        let mut filter = json!({
            "defaultAction": self.default_action,
            "architectures": architectures,
            "flags": self.flags,
            "syscalls": rules,
        });
        if let Some(errno) = self.default_errno_ret {
            filter["defaultErrnoRet"] = json!(errno);
        }
        Ok(filter)
    }
}

impl Rule {
    fn applies(&self, capabilities: &BTreeSet<String>, host: &Host) -> Result<bool, String> {
        let machine = docker_machine(&host.machine);
        let here = |arches: &Vec<String>| arches.iter().any(|a| a == machine);
        let mut applies = true;
        if let Some(Condition { arches, caps, min_kernel }) = &self.includes {
            applies &= arches.as_ref().is_none_or(|all| all.is_empty() || here(all));
            applies &= caps.iter().flatten().all(|cap| capabilities.contains(cap));
            if let Some(minimum) = min_kernel {
                applies &= version(&host.kernel).unwrap_or_default() >= parse_min_kernel(minimum)?;
            }
        }
        if let Some(Condition { arches, caps, min_kernel }) = &self.excludes {
            applies &= !arches.as_ref().is_some_and(here);
            applies &= !caps.iter().flatten().any(|cap| capabilities.contains(cap));
            if let Some(minimum) = min_kernel {
                applies &= version(&host.kernel).unwrap_or_default() < parse_min_kernel(minimum)?;
            }
        }
        Ok(applies)
    }

    fn oci(self) -> Result<Value, String> {
        known(&self.action, &ACTIONS, "action")?;
        let mut names = self.names.unwrap_or_default();
        if let Some(name) = self.name.filter(|name| !name.is_empty()) {
            if !names.is_empty() {
                return Err("use either 'name' or 'names'".to_owned());
            }
            names.push(name);
        }
        if names.is_empty() {
            return Err("a rule in 'syscalls' specifies no system call".to_owned());
        }
        let mut rule = json!({ "names": names, "action": self.action });
        if let Some(errno) = self.errno_ret {
            rule["errnoRet"] = json!(errno);
        }
        let mut args = Vec::new();
        for Argument { index, value, value_two, op } in self.args.into_iter().flatten() {
            known(&op, &OPERATORS, "op")?;
            if index > 5 {
                return Err(format!("system calls have the arguments 0 to 5, not {index}"));
            }
            args.push(json!({ "index": index, "value": value, "valueTwo": value_two, "op": op }));
        }
        if !args.is_empty() {
            rule["args"] = json!(args);
        }
        Ok(rule)
    }
}

fn known(word: &str, words: &[&str], field: &str) -> Result<(), String> {
    match words.contains(&word) {
        true => Ok(()),
        false => Err(format!("{field} {word:?} is not one of {}", words.join(", "))),
    }
}

/// Go's name of an architecture, which conditions use.
fn docker_machine(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "i686" | "i386" => "386",
        other => other,
    }
}

/// Go's name of an architecture that `archMap` uses.
fn docker_name(architecture: &str) -> Option<&'static str> {
    match architecture {
        X86_64 => Some("amd64"),
        "SCMP_ARCH_AARCH64" => Some("arm64"),
        "SCMP_ARCH_X86" => Some("386"),
        "SCMP_ARCH_ARM" => Some("arm"),
        "SCMP_ARCH_RISCV64" => Some("riscv64"),
        "SCMP_ARCH_PPC64LE" => Some("ppc64le"),
        "SCMP_ARCH_S390X" => Some("s390x"),
        "SCMP_ARCH_LOONGARCH64" => Some("loong64"),
        _ => None,
    }
}

fn parse_min_kernel(text: &str) -> Result<(u32, u32), String> {
    version(text).ok_or_else(|| format!("minKernel {text:?} is not a version such as 4.8"))
}

fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Checks the text of a profile, and returns it in the form that [`seccomp`] takes.
pub fn encode_seccomp(profile: &[u8]) -> Result<String, String> {
    let encoded = STANDARD.encode(profile);
    seccomp(&encoded, &BTreeSet::new(), &Host::default())?;
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(profile: &Value, capabilities: &[&str]) -> Result<Value, String> {
        let capabilities = capabilities.iter().map(|c| (*c).to_owned()).collect();
        let host = Host { machine: "x86_64".to_owned(), kernel: "6.1.0-13-amd64".to_owned() };
        seccomp(&STANDARD.encode(profile.to_string()), &capabilities, &host)
    }

    fn names(filter: &Value) -> Vec<&str> {
        let rules = filter["syscalls"].as_array().unwrap();
        rules.iter().map(|r| r["names"][0].as_str().unwrap()).collect()
    }

    #[test]
    fn conditions_are_judged_for_the_host_and_the_container() {
        let allow = |name: &str, extra: Value| {
            let mut rule = json!({ "names": [name], "action": "SCMP_ACT_ALLOW" });
            rule.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            rule
        };
        let profile = json!({
            "defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 1,
            "archMap": [
                { "architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"] },
                { "architecture": "SCMP_ARCH_AARCH64", "subArchitectures": ["SCMP_ARCH_ARM"] },
            ],
            "syscalls": [
                allow("read", json!({ "comment": "", "includes": {}, "excludes": {} })),
                allow("arch_prctl", json!({ "includes": { "arches": ["amd64", "x32"] } })),
                allow("breakpoint", json!({ "includes": { "arches": ["arm", "arm64"] } })),
                allow("ptrace", json!({ "includes": { "minKernel": "4.8" } })),
                allow("future", json!({ "includes": { "minKernel": "6.2" } })),
                allow("mount", json!({ "includes": { "caps": ["CAP_SYS_ADMIN"] } })),
                allow("clone", json!({ "excludes": { "caps": ["CAP_SYS_ADMIN"] }, "args":
                    [{ "index": 0, "value": 2114060288, "op": "SCMP_CMP_MASKED_EQ" }] })),
            ],
        });
        let plain = resolved(&profile, &["CAP_CHOWN"]).unwrap();
        assert_eq!(names(&plain), ["read", "arch_prctl", "ptrace", "clone"]);
        assert_eq!(plain["architectures"], json!(["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"]));
        assert_eq!(plain["syscalls"][3]["args"][0]["value"], 2_114_060_288_u64);
        let admin = resolved(&profile, &["CAP_SYS_ADMIN"]).unwrap();
        assert_eq!(names(&admin), ["read", "arch_prctl", "ptrace", "mount"]);
    }

    #[test]
    fn what_is_wrong_is_named() {
        let rule = |rule: Value| json!({ "defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule] });
        for (profile, reason) in [
            (json!({}), "defaultAction"),
            (json!({ "defaultAction": "ALLOW" }), "defaultAction \"ALLOW\" is not one of"),
            (rule(json!({ "names": ["read"], "action": "NO" })), "action \"NO\""),
            (rule(json!({ "names": [], "action": "SCMP_ACT_ERRNO" })), "specifies no system call"),
            (
                rule(json!({ "names": ["a"], "action": "SCMP_ACT_ERRNO",
                    "args": [{ "index": 0, "value": 1, "op": "==" }] })),
                "op \"==\"",
            ),
            (
                rule(
                    json!({ "names": ["a"], "action": "SCMP_ACT_ERRNO", "includes": { "minKernel": "new" } }),
                ),
                "minKernel \"new\"",
            ),
        ] {
            let error = resolved(&profile, &[]).unwrap_err();
            assert!(error.contains(reason), "{profile}: {error}");
        }
        let host = Host::default();
        assert!(seccomp("{}", &BTreeSet::new(), &host).unwrap_err().contains("not base64"));
    }
}
