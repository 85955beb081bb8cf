//! What a client chooses for a build, and Buildah's flags for it. Pure.

use shoal_images::Reference;
use shoal_options::Ulimit;
use std::collections::BTreeMap;

/// The options of a build.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The client's name for the context, if it leaves out the files that the node has kept.
    pub context_key: Option<crate::ContextKey>,
    /// Path of the Dockerfile in the context. Default: `Dockerfile`, or `dockerfile`.
    pub dockerfile: Option<String>,
    /// What names in `FROM` and `from=` mean instead of a stage or an image.
    pub contexts: BTreeMap<String, NamedContext>,
    /// Names for the image.
    pub tags: Vec<Reference>,
    /// Values for `ARG`.
    pub arguments: BTreeMap<String, String>,
    /// Labels for the image, over those of the Dockerfile.
    pub labels: BTreeMap<String, String>,
    /// The stage to build. Default: the last one.
    pub target: Option<String>,
    /// `OS/ARCH[/VARIANT]` of the image. Default: the host's.
    pub platform: Option<String>,
    /// Whether all steps run, also those that the cache has.
    pub no_cache: bool,
    /// Limits of each `RUN`.
    pub limits: Limits,
}

/// An additional context of a build.
#[derive(Clone, Debug, serde::Deserialize)]
pub enum NamedContext {
    /// The files below `.shoal-contexts/NUMBER` in the context's archive.
    Directory(usize),
    /// An image, by its name or id.
    Image(String),
}

/// Limits of a step's processes. As in Docker, 0 is the same as none.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// Memory in bytes.
    pub memory: i64,
    /// Memory and swap in bytes; -1 for any amount of swap.
    pub memory_swap: i64,
    /// Size of `/dev/shm` in bytes.
    pub shm_size: i64,
    /// Weight against other cgroups.
    pub cpu_shares: i64,
    /// Microseconds of CPU time in each period.
    pub cpu_quota: i64,
    /// That period in microseconds.
    pub cpu_period: i64,
    /// CPUs, such as `0-3`.
    pub cpuset_cpus: Option<String>,
    /// Memory nodes.
    pub cpuset_mems: Option<String>,
    /// Limits of each process.
    pub ulimits: Vec<Ulimit>,
}

impl Options {
    /// Buildah's flags. Each is one word with its value, so that no value is taken for a flag.
    pub(crate) fn flags(&self) -> Vec<String> {
        let limits = &self.limits;
        let numbers = [
            ("memory", limits.memory),
            ("memory-swap", limits.memory_swap),
            ("shm-size", limits.shm_size),
            ("cpu-shares", limits.cpu_shares),
            ("cpu-quota", limits.cpu_quota),
            ("cpu-period", limits.cpu_period),
        ];
        let texts = [
            ("platform", &self.platform),
            ("cpuset-cpus", &limits.cpuset_cpus),
            ("cpuset-mems", &limits.cpuset_mems),
        ];
        let mut flags = Vec::from_iter(self.no_cache.then(|| "--no-cache".to_owned()));
        let numbers = numbers.iter().filter(|(_, number)| *number != 0);
        flags.extend(numbers.map(|(flag, number)| format!("--{flag}={number}")));
        for (flag, text) in texts {
            flags.extend(text.iter().map(|text| format!("--{flag}={text}")));
        }
        for Ulimit { name, soft, hard } in &limits.ulimits {
            flags.push(format!("--ulimit={name}={soft}:{hard}"));
        }
        let arguments = self.arguments.iter();
        flags.extend(arguments.map(|(name, value)| format!("--build-arg={name}={value}")));
        flags
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_is_one_word_whatever_its_value() {
        assert_eq!(Options::default().flags(), [""; 0]);
        let ulimits = vec!["nofile=10:20".parse().unwrap()];
        let options = Options {
            arguments: [("A".to_owned(), "x, --volume /:/host\n".to_owned())].into(),
            platform: Some("linux/arm64".to_owned()),
            no_cache: true,
            limits: Limits { memory: 1 << 30, memory_swap: -1, ulimits, ..Limits::default() },
            ..Options::default()
        };
        let expected = [
            "--no-cache",
            "--memory=1073741824",
            "--memory-swap=-1",
            "--platform=linux/arm64",
            "--ulimit=nofile=10:20",
            "--build-arg=A=x, --volume /:/host\n",
        ];
        assert_eq!(options.flags(), expected);
    }
}
