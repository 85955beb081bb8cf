//! Traffic on the wire, recorded by tcpdump on all links of a namespace.

use crate::{Outcome, wait_for};
use anyhow::{Context as _, bail};
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, UNIX_EPOCH},
};

/// If the file's size stays the same for this many polls, tcpdump has written everything.
const QUIET_POLLS: u32 = 5;
/// On a busy wire a recording goes on for this time, so that it has the packets that were under way.
const SETTLING: Duration = Duration::from_millis(500);

/// A recording that runs until it is [finished](Capture::finish).
#[derive(Debug)]
pub struct Capture {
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
            // Whole packets, a buffer of 64 MiB against losses, each packet written immediately.
            .args([
                "-i",
                "any",
                "-n",
                "-s",
                "0",
                "-B",
                "65536",
                "-U",
                "--immediate-mode",
                "-Z",
                "root",
            ])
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
        Ok(Self { tcpdump, stderr, file: file.to_owned() })
    }

    /// Ends the recording. Returns an error if packets were lost, as such a recording proves
    /// nothing.
    pub fn finish(mut self) -> anyhow::Result<Recording> {
        // The file has all packets queued in the kernel once it stops growing, or has a later one.
        // The wire is never quiet while a lane is open.
        let (mut size, mut same, end) = (0, 0, UNIX_EPOCH.elapsed()?);
        wait_for("the capture to be written", crate::patiently(), || {
            let now = fs::metadata(&self.file)?.len();
            same = if now == size { same + 1 } else { 0 };
            size = now;
            if same > QUIET_POLLS || last_packet(&fs::read(&self.file)?) > Some(end + SETTLING) {
                return Ok(());
            }
            bail!("the file is still growing")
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
        let bytes = fs::read(&self.file)?;
        Ok(Recording { file: self.file.clone(), bytes })
    }
}

/// Returns the time of the last packet in a pcap file of this machine, since 1970.
fn last_packet(file: &[u8]) -> Option<Duration> {
    const FILE_HEADER: usize = 24;
    let (mut rest, mut last) = (file.get(FILE_HEADER..)?, None);
    while let Some((header, after)) = rest.split_first_chunk::<16>() {
        let word = |at: usize| u32::from_ne_bytes([0, 1, 2, 3].map(|byte| header[at + byte]));
        last = Some(Duration::from_secs(word(0).into()) + Duration::from_micros(word(4).into()));
        rest = after.get(word(8) as usize..).unwrap_or_default();
    }
    last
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
        self.bytes.windows(needle.len()).any(|window| window == needle.as_bytes())
    }

    /// Returns the packets that match a filter, one line each, in tcpdump's format.
    pub fn packets(&self, filter: &str) -> anyhow::Result<Vec<String>> {
        let mut tcpdump = Command::new("tcpdump");
        tcpdump.args(["-n", "-t", "-r"]).arg(&self.file).arg(filter);
        let text = Outcome::of(&mut tcpdump)?.ok()?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}
