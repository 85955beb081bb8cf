//! The host's journal. Its native protocol is a datagram of fields
//! (systemd.io/JOURNAL_NATIVE_PROTOCOL).

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use chrono::SecondsFormat;
use rustix::net::sockopt::set_socket_send_buffer_size;
use shoal_common::short_id;

use super::LogSource;
use super::log::Entry;
use super::long_lines::{LongLine, LongLines};
use super::queue::Sink;
use crate::info::Stream;
use crate::spec::new_id;

const SOCKET: &str = "/run/systemd/journal/socket";
/// Send buffer size for the longest entry with many labels. The kernel may use a lower value.
const BUFFER: usize = 1 << 20;
/// Write timeout. The entry is sent again after it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Syslog priorities.
const ERROR: &str = "3";
const INFORMATION: &str = "6";

/// Whether the host has a journal, which the log driver `journald` needs.
pub fn has_journal() -> bool {
    Path::new(SOCKET).exists()
}

pub(super) struct Journald {
    socket: UnixDatagram,
    /// Fields that are the same in all entries.
    fixed: Vec<u8>,
    /// Number of entries that were sent.
    sent: u64,
    long_lines: LongLines,
}

impl Journald {
    /// Fails if the host has no journal.
    pub(super) fn open(source: &LogSource) -> io::Result<Self> {
        if !has_journal() {
            let text = format!("journald is not enabled on this host: there is no {SOCKET}");
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        set_socket_send_buffer_size(&socket, BUFFER)?;
        Ok(Self { socket, fixed: fixed(source), sent: 0, long_lines: LongLines::default() })
    }

    /// Records an entry as sent.
    fn count(&mut self, entry: &Entry, line: Option<LongLine>) {
        self.sent += 1;
        self.long_lines.sent(entry, line);
    }

    fn datagram(&self, entry: &Entry, line: Option<&LongLine>) -> Vec<u8> {
        let complete = entry.line.ends_with(b"\n");
        let text = entry.line.strip_suffix(b"\n").unwrap_or(&entry.line);
        let priority = if entry.stream == Stream::Stderr { ERROR } else { INFORMATION };
        let mut fields = Vec::new();
        field(&mut fields, "MESSAGE", text);
        field(&mut fields, "PRIORITY", priority.as_bytes());
        let time = entry.time.to_rfc3339_opts(SecondsFormat::Nanos, true);
        field(&mut fields, "SYSLOG_TIMESTAMP", time.as_bytes());
        field(&mut fields, "CONTAINER_LOG_ORDINAL", (self.sent + 1).to_string().as_bytes());
        if !complete {
            field(&mut fields, "CONTAINER_PARTIAL_MESSAGE", b"true");
        }
        if let Some(LongLine { id, entries }) = line {
            field(&mut fields, "CONTAINER_PARTIAL_ID", id.as_bytes());
            field(&mut fields, "CONTAINER_PARTIAL_ORDINAL", entries.to_string().as_bytes());
            field(&mut fields, "CONTAINER_PARTIAL_LAST", complete.to_string().as_bytes());
        }
        fields.extend(&self.fixed);
        fields
    }
}

impl Sink for Journald {
    fn send(&mut self, entry: &Entry) -> io::Result<()> {
        let line = self.long_lines.of(entry);
        self.socket.send_to(&self.datagram(entry, line.as_ref()), SOCKET)?;
        self.count(entry, line);
        Ok(())
    }
}

/// Docker's fields for a container, and the selected labels and environment variables.
fn fixed(source: &LogSource) -> Vec<u8> {
    let mut fields = Vec::new();
    for (name, value) in [
        ("CONTAINER_ID", short_id(&source.id)),
        ("CONTAINER_ID_FULL", &source.id),
        ("CONTAINER_NAME", &source.name),
        ("CONTAINER_TAG", &source.tag),
        ("IMAGE_NAME", &source.image),
        // Distinguishes this run, in which entries are numbered from 1.
        ("CONTAINER_LOG_EPOCH", &new_id()),
        ("SYSLOG_IDENTIFIER", &source.tag),
    ] {
        field(&mut fields, name, value.as_bytes());
    }
    for (name, value) in &source.attributes {
        let name = field_name(name);
        if !name.is_empty() {
            field(&mut fields, &name, value.as_bytes());
        }
    }
    fields
}

/// Field names consist of capital letters, digits and underscores, and do not start with an
/// underscore.
fn field_name(name: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    name.chars().map(allowed).collect::<String>().trim_start_matches('_').to_owned()
}

/// Appends a field. Values with line breaks are preceded by their length.
fn field(to: &mut Vec<u8>, name: &str, value: &[u8]) {
    to.extend(name.as_bytes());
    if value.contains(&b'\n') {
        to.push(b'\n');
        to.extend((value.len() as u64).to_le_bytes());
    } else {
        to.push(b'=');
    }
    to.extend(value);
    to.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::DateTime;

    #[test]
    fn fields_are_as_the_journal_reads_them() {
        let mut fields = Vec::new();
        field(&mut fields, "A", b"1=2");
        field(&mut fields, "B", b"x\ny");
        assert_eq!(fields, b"A=1=2\nB\n\x03\0\0\0\0\0\0\0x\ny\n");
        assert_eq!(field_name("com.example/tier-1"), "COM_EXAMPLE_TIER_1");
        assert_eq!(field_name("_hidden"), "HIDDEN");
    }

    #[test]
    fn entries_are_numbered_from_one() {
        let (socket, long_lines) = (UnixDatagram::unbound().unwrap(), LongLines::default());
        let mut journald = Journald { socket, fixed: Vec::new(), sent: 0, long_lines };
        let line = b"x\n".to_vec();
        let entry = Entry { stream: Stream::Stdout, line, time: DateTime::UNIX_EPOCH };
        for number in 1..=2 {
            let fields = String::from_utf8(journald.datagram(&entry, None)).unwrap();
            assert!(fields.contains(&format!("CONTAINER_LOG_ORDINAL={number}\n")), "{fields}");
            journald.count(&entry, None);
        }
    }

    #[test]
    fn the_parts_of_a_long_line_can_be_put_together_whatever_the_other_stream_says() {
        let (socket, long_lines) = (UnixDatagram::unbound().unwrap(), LongLines::default());
        let mut journald = Journald { socket, fixed: Vec::new(), sent: 0, long_lines };
        let mut partial = |stream, line: &str| -> Vec<String> {
            let line = line.as_bytes().to_vec();
            let entry = Entry { stream, line, time: DateTime::UNIX_EPOCH };
            let line = journald.long_lines.of(&entry);
            let datagram = journald.datagram(&entry, line.as_ref());
            journald.count(&entry, line);
            let fields = String::from_utf8(datagram).unwrap();
            let fields = fields.lines().filter_map(|l| l.strip_prefix("CONTAINER_PARTIAL_"));
            fields.map(str::to_owned).collect()
        };
        let first = partial(Stream::Stdout, "lo");
        assert_eq!(first[..1], ["MESSAGE=true"]);
        assert_eq!(first[2..], ["ORDINAL=1", "LAST=false"]);
        assert_eq!(partial(Stream::Stderr, "short\n"), Vec::<String>::new());
        let last = partial(Stream::Stdout, "ng\n");
        assert_eq!(last, [first[1].as_str(), "ORDINAL=2", "LAST=true"]);
        assert_eq!(partial(Stream::Stdout, "next\n"), Vec::<String>::new());
    }
}
