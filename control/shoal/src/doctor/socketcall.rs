//! Whether containers can create sockets of any family through socketcall(2) of 32-bit x86.
//!
//! seccomp cannot read that call's arguments, and 32-bit programs have no network without it. Only
//! the AppArmor profile restricts it.
use std::{fs, path::Path};

/// Whether an x86-64 host with this root directory leaves the call unrestricted.
pub(super) fn is_unrestricted(root: &Path) -> bool {
    !has_app_armor(root) && !disables_32_bit_calls(root)
}

/// The daemon needs the parser to load its profile.
fn has_app_armor(root: &Path) -> bool {
    let has_parser = |directory: &str| root.join(directory).join("apparmor_parser").exists();
    root.join("sys/kernel/security/apparmor/profiles").exists()
        && ["sbin", "usr/sbin", "usr/bin"].into_iter().any(has_parser)
}

fn disables_32_bit_calls(root: &Path) -> bool {
    let read = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let release = read("proc/sys/kernel/osrelease");
    let version = release.split('.').map_while(|number| number.parse::<u32>().ok());
    let parameters = read("proc/cmdline");
    let last =
        parameters.split_whitespace().rev().find_map(|it| it.strip_prefix("ia32_emulation="));
    // Older kernels ignore the parameter.
    version.ge([6_u32, 7]) && matches!(last, Some("0" | "n" | "no" | "off" | "false"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_unrestricted_with(files: &[(&str, &str)]) -> bool {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        is_unrestricted(root.path())
    }

    #[test]
    fn app_armor_needs_both_the_kernel_and_the_parser() {
        let kernel = ("sys/kernel/security/apparmor/profiles", "");
        let parser = ("sbin/apparmor_parser", "");
        assert!(is_unrestricted_with(&[kernel]));
        assert!(is_unrestricted_with(&[parser]));
        assert!(!is_unrestricted_with(&[kernel, parser]));
    }

    #[test]
    fn the_boot_parameter_counts_only_on_kernels_that_support_it() {
        let parameter = ("proc/cmdline", "quiet ia32_emulation=0\n");
        let old = ("proc/sys/kernel/osrelease", "6.1.0-37-amd64\n");
        let new = ("proc/sys/kernel/osrelease", "6.12.38+deb13-amd64\n");
        assert!(is_unrestricted_with(&[new]));
        assert!(is_unrestricted_with(&[old, parameter]));
        assert!(!is_unrestricted_with(&[new, parameter]));
    }
}
