//! Rejects a Buildah that is too old for the flags that builds use.

use crate::{
    buildah,
    error::{BuildError, IoContext},
};
use std::{
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

/// Debian 12's version, the oldest that is tested.
const OLDEST: &str = "1.28";

/// Checks that a suitable Buildah is installed. Blocks.
pub(crate) fn check() -> Result<(), BuildError> {
    // Only success is remembered, so that upgrading Buildah needs no daemon restart.
    static IS_ACCEPTED: AtomicBool = AtomicBool::new(false);
    let program = buildah::program()?;
    if !IS_ACCEPTED.load(Ordering::Relaxed) {
        let output = Command::new(&program).arg("--version").output().at("start", &program)?;
        check_output(&String::from_utf8_lossy(&output.stdout))?;
        IS_ACCEPTED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Accepts an unknown format, since all old versions use the known one.
fn check_output(output: &str) -> Result<(), BuildError> {
    let rest = output.strip_prefix("buildah version ").unwrap_or_default();
    let found = rest.split_whitespace().next().unwrap_or_default();
    let version = numbers(found);
    if !version.is_empty() && version < numbers(OLDEST) {
        return Err(BuildError::TooOld { found: found.to_owned(), oldest: OLDEST });
    }
    Ok(())
}

fn numbers(version: &str) -> Vec<u32> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_buildah_is_rejected() {
        let with = |version: &str| check_output(&format!("buildah version {version} (image-spec)"));
        for old in ["1.9.0", "1.23.1", "1.27.4"] {
            let message = with(old).unwrap_err().to_string();
            assert!(message.contains(old) && message.contains("1.28 or newer"), "{message}");
        }
        for new in ["1.28.0", "1.44.0-dev", "1.100.0", "2.0.0", "unknown"] {
            with(new).unwrap();
        }
        check_output("").unwrap();
    }
}
