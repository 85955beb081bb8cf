//! A user's program that sets records, called as lego's provider `exec` calls one.
use super::Change;
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, Signal, kill_process_group},
};
use shoal_routes::FILE_CONTENT;
use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{AsRawFd, OwnedFd},
    process::Stdio,
    time::Duration,
};
use tokio::{io::AsyncReadExt, net::unix::pipe, process::Command, time::timeout};
use zeroize::Zeroizing;

/// Time for one call, in which a program may wait for a slow provider. Then it is killed, with all
/// that it has started.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// Time for the rest of its output, whose pipe a process that it has left behind may keep open.
const LAST_OUTPUT: Duration = Duration::from_millis(100);
/// Bytes from the end of its output that are kept, and characters of those that an error shows.
const KEPT: usize = 16 * 1024;
const SHOWN: usize = 400;
/// Values of the environment from this length on are hidden in that output.
const SHORTEST_SECRET: usize = 6;

/// Kills a process group when dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        // It fails only if all of them have ended.
        self.0.map(|leader| kill_process_group(leader, Signal::KILL));
    }
}

pub(super) async fn run(
    program: &str,
    lines: &str,
    change: Change,
    name: &str,
    value: &str,
) -> Result<(), String> {
    let verb = if change == Change::Add { "present" } else { "cleanup" };
    call(program, &[verb, &format!("{name}."), value], &variables(lines)?, TIMEOUT).await
}

async fn call(
    program: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
    limit: Duration,
) -> Result<(), String> {
    let files = variables.iter().filter_map(|(name, value)| Some((*name, content(value)?)));
    let (files, mut open) = (Vec::from_iter(files), Vec::new());
    let mut start = || {
        let (reader, writer) = io::pipe()?;
        let mut command = Command::new(program);
        command.args(arguments).envs(variables.iter().copied()).process_group(0);
        for (name, content) in &files {
            // It is on no disk, and no other child inherits it.
            let mut file = File::from(memfd_create("secret", MemfdFlags::CLOEXEC)?);
            file.write_all(content)?;
            let own = fs::canonicalize("/proc/self/fd")?;
            command.env(name, own.join(file.as_raw_fd().to_string()));
            open.push(file);
        }
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        io::Result::Ok((pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?, command.spawn()?))
    };
    let (mut pipe, mut child) =
        start().map_err(|error| format!("cannot run {program} on the leader: {error}"))?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let mut output = Zeroizing::new(Vec::with_capacity(2 * KEPT));
    let ended = async {
        tokio::select! {
            status = child.wait() => status,
            () = drain(&mut pipe, &mut output) => child.wait().await,
        }
    };
    let status = timeout(limit, ended).await;
    let status =
        status.map_err(|_| format!("{program} has not finished in {} s", limit.as_secs()))?;
    // Its id may be another process's from now on.
    group.0 = None;
    let status = status.map_err(|error| format!("cannot wait for {program}: {error}"))?;
    if status.success() {
        return Ok(());
    }
    timeout(LAST_OUTPUT, drain(&mut pipe, &mut output)).await.ok();
    let mut text = Zeroizing::new(String::from_utf8_lossy(&output).trim().to_owned());
    let texts = files.iter().filter_map(|(_, content)| str::from_utf8(content).ok());
    let secrets = variables.iter().map(|(_, value)| *value).chain(texts.flat_map(str::lines));
    for secret in secrets.filter(|value| value.len() >= SHORTEST_SECRET) {
        text = Zeroizing::new(text.replace(secret, "***"));
    }
    let end: String = text.chars().skip(text.chars().count().saturating_sub(SHOWN)).collect();
    Err(format!("{program} has failed ({status}): {end}"))
}

/// The content of the file that a value stands for.
fn content(value: &str) -> Option<Zeroizing<Vec<u8>>> {
    BASE64_STANDARD.decode(value.strip_prefix(FILE_CONTENT)?).ok().map(Zeroizing::new)
}

/// Reads to the end, and keeps the last bytes.
async fn drain(pipe: &mut pipe::Receiver, output: &mut Vec<u8>) {
    while pipe.read_buf(output).await.is_ok_and(|length| length > 0) {
        output.drain(..output.len().saturating_sub(KEPT));
    }
}

/// Reads lines `NAME=VALUE`, as files for a shell or for Compose have them.
pub(crate) fn variables(lines: &str) -> Result<Vec<(&str, &str)>, String> {
    shoal_common::programs::variables(lines)
        .map_err(|number| format!("line {number} of the program's secret is not NAME=VALUE"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::until;

    #[test]
    fn variables_are_read_as_people_write_them() {
        let read = variables("# account\r\nA=1\r\n\r\nexport B = \"x=y z\"\nC=''");
        assert_eq!(read.unwrap(), [("A", "1"), ("B", "x=y z"), ("C", "")]);
        let error = variables("A=1\nhunter22").unwrap_err();
        assert_eq!(error, "line 2 of the program's secret is not NAME=VALUE");
    }

    #[tokio::test]
    async fn an_error_has_the_end_of_the_output_without_secrets() {
        let script = "seq 50000; echo \"$TOKEN is wrong\" >&2; exit 3";
        let failed = call("sh", &["-c", script], &[("TOKEN", "hunter22")], TIMEOUT).await;
        let error = failed.unwrap_err();
        assert!(error.starts_with("sh has failed (exit status: 3)"), "{error}");
        assert!(error.ends_with("50000\n*** is wrong") && error.len() < 500, "{error}");
    }

    #[tokio::test]
    async fn a_variable_with_a_content_names_a_file_whose_lines_no_error_shows() {
        let value = format!("{FILE_CONTENT}{}", BASE64_STANDARD.encode("id\nhunter22\n"));
        let arguments = ["-c", "cat $KEY_FILE $KEY_FILE; exit 1"];
        let error = call("sh", &arguments, &[("KEY_FILE", &value)], TIMEOUT).await.unwrap_err();
        assert!(error.ends_with(": id\n***\nid\n***"), "{error}");
    }

    #[tokio::test]
    async fn a_program_that_hangs_is_killed_with_its_children() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let arguments = ["-c", "sleep 600 & echo $! > $0; wait", file.path().to_str().unwrap()];
        let mut running = std::pin::pin!(call("sh", &arguments, &[], Duration::from_secs(2)));
        // The first poll starts the program. Only a later poll can kill it.
        tokio::select! {
            biased;
            ended = running.as_mut() => panic!("the program does not hang: {ended:?}"),
            () = std::future::ready(()) => {}
        }
        until("the child starts", || fs::read(file.path()).unwrap().ends_with(b"\n")).await;
        let failed = running.await;
        assert_eq!(failed.unwrap_err(), "sh has not finished in 2 s");
        let child = fs::read_to_string(file.path()).unwrap();
        let path = format!("/proc/{}/cmdline", child.trim().parse::<u32>().unwrap());
        until("the child ends", || fs::read(&path).unwrap_or_default().is_empty()).await;
    }
}
