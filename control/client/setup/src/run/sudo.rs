//! Asks for sudo passwords. A password is sent only to the hosts that its prompt named.
use super::{Host, Options, Surveyed};
use crate::{Problem, SetupError, remote::Remote};

/// Prompts for each host, as in sudo.
const ATTEMPTS: usize = 3;

/// Repeats the surveys that failed because sudo needs a password. A password is reused only after
/// one host has accepted it, so that a typo does not count as a failed login on every host.
pub(super) async fn retry_with_passwords(
    options: &Options,
    urls: &[String],
    results: &mut [Surveyed],
) -> Result<(), SetupError> {
    let mut pending: Vec<usize> = (0..urls.len()).collect();
    pending.retain(|index| matches!(results[*index], Err(Problem::NoPassword)));
    let names: Vec<&str> = pending.iter().map(|index| urls[*index].as_str()).collect();
    let mut shared: Option<String> = None;
    for (position, index) in pending.into_iter().enumerate() {
        let url = names[position];
        let others = names[position + 1..].join(", ");
        let result = &mut results[index];
        let mut prompt = format!("sudo password for {url}: ");
        if let Some(password) = &shared {
            *result = attempt(options, url, password).await?;
        } else if !others.is_empty() {
            prompt = format!("sudo password for {url} (will also be tried on {others}): ");
        }
        for _ in 0..ATTEMPTS {
            match result {
                Err(Problem::NoPassword) => {}
                Err(Problem::WrongPassword) => options.say(url, "sudo rejected the password"),
                _ => break,
            }
            let Some(password) = (options.ask_password)(prompt.clone()).await else { break };
            *result = attempt(options, url, &password).await?;
            if result.is_ok() && shared.is_none() {
                shared = Some(password);
            }
        }
    }
    Ok(())
}

async fn attempt(options: &Options, url: &str, password: &str) -> Result<Surveyed, SetupError> {
    let remote = Remote::new(url, options.timeout)?.with_sudo_password(password);
    Ok(Host::survey(remote).await)
}
