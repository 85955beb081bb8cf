//! Traffic on the wire, recorded by tcpdump on all links of a namespace.

use crate::{Outcome, in_network_of, wait_for};
use anyhow::{Context as _, bail};
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    net::UdpSocket,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Sent on the loopback device at the end. A file that contains it has all earlier packets.
const END_MARKER: &[u8] = b"the end of this capture";

/// A recording that runs until it is [finished](Capture::finish).
#[derive(Debug)]
pub struct Capture {
    /// A process in the recorded namespace.
    pid: u32,
    tcpdump: Child,
    stderr: BufReader<std::process::ChildStderr>,
    file: PathBuf,
}

/// A finished recording.
#[derive(Debug)]
pub struct Recording {
    file: PathBuf,
    bytes: Vec<u8>,
}

impl Capture {
    /// Starts recording in the network namespace of a process. Returns when tcpdump is recording.
    pub(crate) fn start(pid: u32, file: &Path) -> anyhow::Result<Self> {
        let mut tcpdump = Command::new("nsenter")
            .args(["--target", &pid.to_string(), "--net", "--", "tcpdump"])
            // Whole packets, and a buffer of 64 MiB against losses. With `--immediate-mode`, each
            // packet would take the room of the largest one, and only 256 would fit.
            .args(["-i", "any", "-n", "-s", "0", "-B", "65536", "-U", "-Z", "root"])
            .arg("-w")
            .arg(file)
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start tcpdump")?;
        let mut stderr = BufReader::new(tcpdump.stderr.take().expect("it is piped"));
        let mut line = String::new();
        while !line.contains("listening on") {
            line.clear();
            if stderr.read_line(&mut line)? == 0 {
                bail!("tcpdump ended before it listened: {:?}", tcpdump.wait()?);
            }
        }
        Ok(Self { pid, tcpdump, stderr, file: file.to_owned() })
    }

    /// Ends the recording. Returns an error if packets were lost, as such a recording proves
    /// nothing.
    pub fn finish(mut self) -> anyhow::Result<Recording> {
        let send_marker = || {
            let socket = UdpSocket::bind("127.0.0.1:0")?;
            socket.send_to(END_MARKER, socket.local_addr()?)
        };
        in_network_of(self.pid, send_marker)?.context("cannot mark the end of the capture")?;
        let bytes = wait_for("the capture to be written", crate::patiently(), || {
            let file = fs::read(&self.file)?;
            Ok(before_marker(&file).context("its last packet is missing")?.to_vec())
        })?;
        let pid = rustix::process::Pid::from_child(&self.tcpdump);
        rustix::process::kill_process(pid, rustix::process::Signal::INT)?;
        self.tcpdump.wait()?;
        let mut summary = String::new();
        self.stderr.read_to_string(&mut summary)?;
        if !summary.contains("\n0 packets dropped by kernel")
            && !summary.starts_with("0 packets dropped by kernel")
        {
            bail!("the capture is not complete: {summary}");
        }
        fs::write(&self.file, &bytes)?;
        Ok(Recording { file: self.file.clone(), bytes })
    }
}

/// The part of a pcap file of this machine that precedes the packet with [`END_MARKER`].
fn before_marker(file: &[u8]) -> Option<&[u8]> {
    const FILE_HEADER: usize = 24;
    const PACKET_HEADER: usize = 16;
    const LENGTH_AT: usize = 8;
    let mut start = FILE_HEADER;
    loop {
        let length = u32::from_ne_bytes(*file.get(start + LENGTH_AT..)?.first_chunk()?);
        let end = start + PACKET_HEADER + length as usize;
        if file.get(start..end)?.ends_with(END_MARKER) {
            return Some(&file[..start]);
        }
        start = end;
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        // The process has already ended if the recording was finished.
        self.tcpdump.kill().ok();
        self.tcpdump.wait().ok();
    }
}

impl Recording {
    /// Whether the recording contains these bytes.
    pub fn contains(&self, needle: &str) -> bool {
        memchr::memmem::find(&self.bytes, needle.as_bytes()).is_some()
    }

    /// Returns the packets that match a filter, one line each, in tcpdump's format.
    pub fn packets(&self, filter: &str) -> anyhow::Result<Vec<String>> {
        let mut tcpdump = Command::new("tcpdump");
        tcpdump.args(["-n", "-t", "-r"]).arg(&self.file).arg(filter);
        let text = Outcome::of(&mut tcpdump)?.ok()?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}
