//! Whether the host's runc, which runs the steps of builds, has known container escapes.
use std::time::Duration;
use tokio::{process::Command, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The installed version, if it predates the fixes. `None` also if runc cannot be run, because no
/// build uses it then.
pub(super) async fn outdated_version() -> Option<String> {
    let output = Command::new("runc").arg("--version").kill_on_drop(true).output();
    let output = timeout(TIMEOUT, output).await.ok()?.ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().next()?.strip_prefix("runc version ")?;
    (!is_fixed(version)).then(|| version.to_owned())
}

/// CVE-2025-31133, -52565 and -52881 are fixed in 1.2.8, 1.3.3 and 1.4.0-rc.3.
fn is_fixed(version: &str) -> bool {
    let numbers = version.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok());
    match numbers.take(3).collect::<Vec<u32>>()[..] {
        [1, 4, 0] => !version.contains("rc.1") && !version.contains("rc.2"),
        [1, 2, (8..)] | [1, 3, (3..)] | [1, (4..), _] | [(2..), _, _] => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_branch_has_its_own_first_fixed_version() {
        for version in ["1.1.5+ds1", "1.1.15", "1.2.7", "1.3.2", "1.4.0-rc.2", "unknown"] {
            assert!(!is_fixed(version), "{version}");
        }
        for version in ["1.2.8", "1.3.3-0ubuntu1~24.04.2", "1.4.0", "1.10.1", "2.0.0"] {
            assert!(is_fixed(version), "{version}");
        }
    }
}
