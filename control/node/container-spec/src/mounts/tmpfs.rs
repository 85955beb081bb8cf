//! File systems in memory, with the options of mount(8).
use crate::error::SpecError;
use shoal_common::clean_path;
use shoal_containers::Mount;
use shoal_model::docker::MountTmpfsOptions;

/// Options without a value that are passed on as they are.
const FLAGS: [&str; 14] = [
    "suid",
    "dev",
    "sync",
    "async",
    "dirsync",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
    "noswap",
];

/// Converts an entry of `Mounts`.
pub(super) fn of_mount(
    target: &str,
    read_only: bool,
    given: &MountTmpfsOptions,
) -> Result<Mount, SpecError> {
    let size = given.size_bytes.filter(|size| *size > 0).map(|size| format!("size={size}"));
    let mode = given.mode.filter(|mode| *mode > 0).map(|mode| format!("mode={:o}", mode & 0o7777));
    let further = given.options.iter().flatten().map(|option| option.join("="));
    let all = size.into_iter().chain(mode).chain(further).chain(read_only.then(|| "ro".to_owned()));
    tmpfs(target, &Vec::from_iter(all).join(","))
}

/// Converts a path and its options, as `docker run --tmpfs` has them.
///
/// # Errors
/// If an option is unknown, or has a wrong value.
pub fn tmpfs(target: &str, options: &str) -> Result<Mount, SpecError> {
    let (mut size, mut mode, mut read_only, mut exec) = (None, None, false, false);
    let (mut shared, mut further) = (false, Vec::<String>::new());
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let wrong = || Err(SpecError::Invalid(format!("invalid tmpfs option {option:?}")));
        match option.split_once('=').unwrap_or((option, "")) {
            ("rw", "") => read_only = false,
            ("ro", "") => read_only = true,
            ("exec", "") => exec = true,
            ("noexec", "") => exec = false,
            ("defaults", "") => {}
            // These are set anyway, unless an earlier option has said the opposite.
            (flag @ ("nosuid" | "nodev"), "") => further.retain(|other| other != &flag[2..]),
            (flag, "") if FLAGS.contains(&flag) => further.push(flag.to_owned()),
            ("shared" | "rshared", "") => shared = true,
            // A new file system has no other mounts from which or to which these could propagate.
            ("private" | "rprivate" | "slave" | "rslave", "") => shared = false,
            // A part of the host's memory.
            ("size", text) if text.strip_suffix('%').is_some_and(|n| n.parse::<u8>().is_ok()) => {
                further.push(option.to_owned());
            }
            ("size", text) => match bytes(text) {
                Some(0) => size = None,
                Some(bytes) => size = Some(bytes),
                None => return wrong(),
            },
            ("mode", text) => match u32::from_str_radix(text, 8) {
                Ok(bits @ 0..=0o7777) => mode = Some(bits),
                _ => return wrong(),
            },
            ("uid" | "gid", text) => match text.parse::<u32>() {
                Ok(_) => further.push(option.to_owned()),
                Err(_) => return wrong(),
            },
            ("nr_inodes" | "nr_blocks", text) => match bytes(text) {
                Some(_) => further.push(option.to_owned()),
                None => return wrong(),
            },
            (name, _) => return Err(SpecError::TmpfsOption(name.to_owned())),
        }
    }
    let target = clean_path(target).into();
    Ok(Mount::Tmpfs { target, size, mode, read_only, exec, shared, options: further })
}

/// A size as the kernel reads it: bytes, or with the unit `k`, `m` or `g` of 1024, 1024² or 1024³.
fn bytes(text: &str) -> Option<u64> {
    let shift = match text.chars().next_back()? {
        'k' | 'K' => 10,
        'm' | 'M' => 20,
        'g' | 'G' => 30,
        _ => 0,
    };
    let number = if shift == 0 { text } else { &text[..text.len() - 1] };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}
