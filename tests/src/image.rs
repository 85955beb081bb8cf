//! The image for demo, tests and benchmarks: busybox with a web page that shows the client and the
//! answering task.

use crate::busybox;
use anyhow::{Context as _, bail};
use shoal_images::testimage::busybox_archive;
use std::{net::IpAddr, path::Path, sync::OnceLock};

/// The image's name. Without arguments the container serves [`Page`]s on port 80. Other commands
/// can use its busybox.
pub const WEB_IMAGE: &str = "shoal-web:1";

/// The trap ends the container on SIGTERM. The first process of a container would ignore the signal
/// by default.
const COMMAND: &str = "trap 'exit 0' TERM; httpd -f -p 80 -h /www & wait";

/// httpd runs this script for `/`. The script starts no process except its shell.
const PAGE: &str = "#!/bin/sh\n\
    read -r host </proc/sys/kernel/hostname\n\
    printf 'Content-Type: text/plain\\r\\n\\r\\ntask=%s client=%s\\n' \"$host\" \"$REMOTE_ADDR\"\n";

/// Returns the archive in the format of `docker save`.
pub fn web_image() -> anyhow::Result<Vec<u8>> {
    // Many tests of one process need it, and hashing busybox is slow in a debug build.
    static ARCHIVE: OnceLock<Vec<u8>> = OnceLock::new();
    if let Some(archive) = ARCHIVE.get() {
        return Ok(archive.clone());
    }
    let files: [(&str, &[u8], u32); 1] = [("www/cgi-bin/index.cgi", PAGE.as_bytes(), 0o755)];
    let archive = busybox_archive(busybox()?, WEB_IMAGE, &["/bin/sh", "-c", COMMAND], &files)
        .context("cannot create the test image")?;
    Ok(ARCHIVE.get_or_init(|| archive).clone())
}

/// The directories that a container of [`WEB_IMAGE`] mounts to run this machine's programs.
pub fn program_directories() -> impl Iterator<Item = &'static str> {
    ["/usr", "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists())
}

/// The flags that mount [`program_directories`].
pub fn program_mounts() -> String {
    let mount = |path| format!("--mount=type=bind,src={path},dst={path},ro ");
    program_directories().map(mount).collect()
}

/// The response of the web image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Host name of the container that answered.
    pub task: String,
    /// Client address seen by the container.
    pub client: IpAddr,
}

impl Page {
    /// Parses the page's line.
    pub fn parse(line: &str) -> anyhow::Result<Self> {
        let Some((task, client)) =
            line.trim().strip_prefix("task=").and_then(|rest| rest.split_once(" client="))
        else {
            bail!("{line:?} is not the test page");
        };
        // httpd writes [::ffff:192.0.2.1] for an IPv4 client.
        let client: IpAddr = client.trim_matches(['[', ']']).parse().context("no address")?;
        Ok(Self { task: task.to_owned(), client: client.to_canonical() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_same_over_either_family_of_socket() {
        let plain = Page::parse("task=a client=192.0.2.1\n").unwrap();
        assert_eq!(Page::parse("task=a client=[::ffff:192.0.2.1]").unwrap(), plain);
        assert_eq!(plain.task, "a");
    }

    #[test]
    fn an_error_page_is_not_taken_for_the_page() {
        assert!(Page::parse("<HTML>404 Not Found").is_err());
    }
}
