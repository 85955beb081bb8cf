//! Platforms, and which variant of an image runs on this host.

use std::fmt;
use std::fs;
use std::str::FromStr;

use crate::documents::IndexEntry;
use shoal_images::{go_architecture, host_architecture};

/// Operating systems that a platform may consist of, by Go's names.
const SYSTEMS: [&str; 8] =
    ["android", "darwin", "freebsd", "linux", "netbsd", "openbsd", "solaris", "windows"];
/// Architectures that a platform may consist of, by Go's names.
const ARCHITECTURES: [&str; 16] = [
    "386", "amd64", "arm", "arm64", "loong64", "mips", "mips64", "mips64le", "mipsle", "ppc",
    "ppc64", "ppc64le", "riscv64", "s390x", "sparc64", "wasm",
];

/// Operating system, architecture and its variant, by Go's names.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Platform {
    /// `linux`.
    pub os: String,
    /// `amd64`, `arm64`, `arm`, ….
    pub architecture: String,
    /// `v7`; empty if there is only one variant.
    pub variant: String,
}

impl Platform {
    /// This host's.
    pub fn host() -> Platform {
        let architecture = host_architecture();
        let variant = if architecture == "arm" { arm_version() } else { String::new() };
        Platform { os: "linux".to_owned(), architecture, variant }
    }

    fn new(os: &str, architecture: &str, variant: &str) -> Platform {
        let variant = match (architecture, go_architecture(architecture), variant) {
            (_, "arm64", "v8" | "8") | (_, "amd64", "v1") => "",
            ("armel", _, "") | (_, "arm", "6") => "v6",
            (_, "arm", "" | "7") => "v7",
            (_, "arm", "5") => "v5",
            (_, _, variant) => variant,
        };
        let architecture = go_architecture(architecture).to_owned();
        let os = if os == "macos" { "darwin" } else { os };
        Platform { os: os.to_owned(), architecture, variant: variant.to_owned() }
    }

    /// The platform in an image's configuration.
    pub fn of_image(config: &serde_json::Value) -> Platform {
        let text = |key: &str| config[key].as_str().unwrap_or_default().to_lowercase();
        let os = Some(text("os")).filter(|os| !os.is_empty()).unwrap_or_else(|| "linux".to_owned());
        match text("architecture").as_str() {
            "" => Platform { os, ..Platform::host() },
            architecture => Platform::new(&os, architecture, &text("variant")),
        }
    }

    /// The platforms whose images run on this one, the best first.
    fn runs(&self) -> Vec<Platform> {
        let is = |architecture: &str, variant: &str| Platform {
            os: self.os.clone(),
            architecture: architecture.to_owned(),
            variant: variant.to_owned(),
        };
        let mut all = vec![self.clone()];
        match (self.architecture.as_str(), self.variant.as_str()) {
            ("arm64", _) => all.extend(["v8", "v7", "v6", "v5"].map(|v| is("arm", v))),
            ("arm", "v8") => all.extend(["v7", "v6", "v5"].map(|v| is("arm", v))),
            ("arm", "v7") => all.extend(["v6", "v5"].map(|v| is("arm", v))),
            ("arm", "v6") => all.push(is("arm", "v5")),
            ("amd64", "") => all.push(is("386", "")),
            ("amd64", _) => all.extend([is("amd64", ""), is("386", "")]),
            _ => {}
        }
        all
    }

    /// Whether images for `other` run on this platform.
    pub fn takes(&self, other: &Platform) -> bool {
        self.runs().contains(other)
    }

    /// The entry of an index that matches best.
    pub(crate) fn choose<'i>(&self, index: &'i [IndexEntry]) -> Option<&'i IndexEntry> {
        let with = |wanted: &Platform| index.iter().find(|e| of_entry(e).as_ref() == Some(wanted));
        // Some tools name no platform. Attestations always have one, which is unknown.
        let unnamed = || index.iter().find(|entry| entry.platform.is_none());
        self.runs().iter().find_map(with).or_else(unnamed)
    }
}

/// The platform of an entry. `None` for attestations, whose platform is `unknown`.
pub(crate) fn of_entry(entry: &IndexEntry) -> Option<Platform> {
    let platform = entry.platform.as_ref()?;
    let (os, architecture) = (&platform.os, &platform.architecture);
    let variant = platform.variant.as_deref().unwrap_or_default();
    (os != "unknown").then(|| Platform::new(os, architecture, variant))
}

impl FromStr for Platform {
    type Err = String;

    /// `OS/ARCHITECTURE[/VARIANT]`, or one of the first two.
    fn from_str(text: &str) -> Result<Platform, String> {
        let bad = || {
            format!(
                "invalid platform {text:?}: expected linux/ARCHITECTURE or \
                 linux/ARCHITECTURE/VARIANT"
            )
        };
        let lower = text.to_lowercase();
        let parts: Vec<&str> = lower.split('/').collect();
        let fine = |p: &&str| {
            !p.is_empty() && p.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
        };
        if !parts.iter().all(fine) {
            return Err(bad());
        }
        match parts.as_slice() {
            ["linux"] => Ok(Platform::host()),
            [one] if ARCHITECTURES.contains(&go_architecture(one)) => {
                Ok(Platform::new("linux", one, ""))
            }
            [one] if *one == "macos" || SYSTEMS.contains(one) => {
                Ok(Platform::new(one, &host_architecture(), ""))
            }
            [_] => {
                Err(format!("invalid platform {text:?}: unknown operating system or architecture"))
            }
            [os, architecture] => Ok(Platform::new(os, architecture, "")),
            [os, architecture, variant] => Ok(Platform::new(os, architecture, variant)),
            _ => Err(bad()),
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if self.variant.is_empty() { Ok(()) } else { write!(f, "/{}", self.variant) }
    }
}

/// This host's ARM version. Old kernels and cores name their architecture by a number.
fn arm_version() -> String {
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = text.lines().find_map(|l| l.strip_prefix("CPU architecture")?.split_once(':'));
    match line.and_then(|(_, version)| version.trim().chars().next()) {
        Some(version @ '5'..='8') => format!("v{version}"),
        _ => "v7".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn index(platforms: &[&str]) -> Vec<IndexEntry> {
        let entry = |text: &&str| {
            let parts: Vec<&str> = text.split('/').collect();
            json!({ "mediaType": "m", "digest": text, "size": 1, "platform": {
                "os": parts[0], "architecture": parts[1], "variant": parts.get(2) } })
        };
        platforms.iter().map(|p| serde_json::from_value(entry(p)).unwrap()).collect()
    }

    fn chosen(host: &str, platforms: &[&str]) -> String {
        let host: Platform = host.parse().unwrap();
        host.choose(&index(platforms)).map_or_else(String::new, |e| e.digest.clone())
    }

    #[test]
    fn the_best_variant_that_runs_is_taken() {
        let all =
            ["unknown/unknown", "linux/arm/v5", "linux/arm/v6", "linux/arm/v7", "linux/arm64/v8"];
        assert_eq!(chosen("linux/arm/v7", &all), "linux/arm/v7");
        assert_eq!(chosen("linux/arm/v6", &all), "linux/arm/v6");
        assert_eq!(chosen("linux/arm64", &all), "linux/arm64/v8");
        assert_eq!(chosen("linux/arm64", &all[..3]), "linux/arm/v6");
        assert_eq!(chosen("linux/amd64", &all), "");
        assert_eq!(chosen("linux/amd64", &["windows/amd64", "linux/386"]), "linux/386");
    }

    #[test]
    fn an_image_beside_its_attestation_needs_no_platform() {
        let mut all = index(&["unknown/unknown"]);
        let plain = json!({ "mediaType": "m", "digest": "plain", "size": 1 });
        all.push(serde_json::from_value(plain).unwrap());
        let host: Platform = "linux/amd64".parse().unwrap();
        assert_eq!(host.choose(&all).unwrap().digest, "plain");
    }

    #[test]
    fn platforms_are_written_as_in_docker() {
        let normal = |text: &str| text.parse::<Platform>().unwrap().to_string();
        assert_eq!(normal("linux/armhf"), "linux/arm/v7");
        assert_eq!(normal("Linux/x86_64"), "linux/amd64");
        assert_eq!(normal("arm64"), "linux/arm64");
        assert_eq!(normal("linux/arm64/v8"), "linux/arm64");
        assert_eq!(normal("macos"), format!("darwin/{}", host_architecture()));
        for bad in ["", "linux/", "a/b/c/d", "linux/a b", "nosuch"] {
            assert!(bad.parse::<Platform>().is_err(), "{bad}");
        }
    }
}
