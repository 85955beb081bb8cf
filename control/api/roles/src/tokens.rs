//! Makes, finds and removes tokens. A token's text is the prefix, its name, a dash and 256 random bits
//! in hex. The cluster stores only the digest of that text.
use crate::scope::{ALL_STACKS, is_below, stacks_of_services};
use sha2::{Digest, Sha256};
use shoal_decisions::utc;
use shoal_model::{
    Change, State, Timestamp,
    access::{Permit, TOKEN_PREFIX, TOKENS, Token, TokenCall, TokenRole},
};
use zeroize::Zeroizing;

/// Most tokens of a cluster. Removed and expired ones make room, and then further ones are refused.
const MAX_TOKENS: usize = 1_000;
/// Most stacks, domains, ports and networks of one token, each.
const MAX_ENTRIES: usize = 100;
const MAX_NAME: usize = 64;

/// Why a token opens nothing. Only the bearer of the whole token learns more than that it is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    /// Its text has not the form of a token.
    #[error("the token is damaged: it has to begin with {TOKEN_PREFIX} and end with 64 hex digits")]
    Damaged,
    /// The cluster has no such token.
    #[error("this cluster does not know the token")]
    Unknown,
    /// It has this name.
    #[error("the token {0} was removed")]
    Removed(String),
    /// It has this name.
    #[error("the token {} expired at {}", .0, utc(*.1))]
    Expired(String, Timestamp),
}

/// A new token, and its text.
pub fn mint(permit: Permit, random: &[u8; 32]) -> (Token, Zeroizing<String>) {
    let secret = Zeroizing::new(hex::encode(random));
    let text = Zeroizing::new([TOKEN_PREFIX, &permit.name, "-", &secret].concat());
    (Token { permit, digest: digest(&text), is_removed: false }, text)
}

fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// The token with this text. Comparing digests takes a time that says nothing about the text.
///
/// # Errors
/// If it opens nothing at this time.
pub fn authenticate(state: &State, text: &str, now: Timestamp) -> Result<Token, TokenError> {
    let parts = text.strip_prefix(TOKEN_PREFIX).and_then(|rest| rest.rsplit_once('-'));
    let is_secret = |it: &str| it.len() == 64 && it.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (name, _) = parts.filter(|(_, secret)| is_secret(secret)).ok_or(TokenError::Damaged)?;
    check_token(state, name, &digest(text), now)
}

/// The token with this name and digest.
///
/// # Errors
/// If it opens nothing at this time.
pub fn check_token(
    state: &State,
    name: &str,
    digest: &str,
    now: Timestamp,
) -> Result<Token, TokenError> {
    match stored(state, name).filter(|token| token.digest == digest) {
        None => Err(TokenError::Unknown),
        Some(Token { is_removed: true, permit, .. }) => Err(TokenError::Removed(permit.name)),
        Some(Token { permit, .. }) if permit.expires <= now => {
            Err(TokenError::Expired(permit.name, permit.expires))
        }
        Some(token) => Ok(token),
    }
}

fn stored(state: &State, name: &str) -> Option<Token> {
    TOKENS.get(state, name).ok()?
}

/// Whether the cluster has ever had a token.
pub fn are_tokens_used(state: &State) -> bool {
    !TOKENS.all(state).is_empty()
}

/// The changes for a user's call.
///
/// # Errors
/// The message for the user.
pub fn change_tokens(
    state: &State,
    call: &TokenCall,
    now: Timestamp,
) -> Result<Vec<Change>, String> {
    let (token, mut changes) = match call {
        TokenCall::Create(new) => ((**new).clone(), make_room(state, new, now)?),
        TokenCall::Remove(name) => {
            let present = stored(state, name).filter(|token| !token.is_removed);
            let present = present.ok_or_else(|| format!("there is no token {name}"))?;
            (Token { is_removed: true, ..present }, Vec::new())
        }
    };
    changes.extend(TOKENS.put(state, &token.permit.name, &token).map_err(|e| e.to_string())?);
    Ok(changes)
}

fn make_room(state: &State, new: &Token, now: Timestamp) -> Result<Vec<Change>, String> {
    check_permit(&new.permit, now)?;
    let (name, all) = (&new.permit.name, TOKENS.values(state));
    let (live, ended): (Vec<&Token>, Vec<&Token>) =
        all.iter().partition(|token| !token.is_removed && token.permit.expires > now);
    // The call is repeated if the leader is lost.
    if live.iter().any(|token| token.permit.name == *name && token.digest != new.digest) {
        return Err(format!("a token {name} exists already: remove it, or choose another name"));
    }
    let of_tokens = live.iter().map(|token| &token.permit).chain([&new.permit]);
    let mut stacks = stacks_of_services(state);
    stacks.extend(of_tokens.flat_map(|permit| &permit.stacks).map(String::as_str));
    for own in &new.permit.stacks {
        if let Some(other) = stacks.iter().find(|it| is_below(own, it) || is_below(it, own)) {
            return Err(format!(
                "the volumes of the stacks {own} and {other} cannot be told apart by their names: \
                 give one of them a dash in place of the underscore"
            ));
        }
    }
    if all.len() < MAX_TOKENS || all.iter().any(|token| token.permit.name == *name) {
        return Ok(Vec::new());
    }
    let oldest = ended.iter().min_by_key(|token| token.permit.created);
    let oldest = oldest.ok_or_else(|| format!("the cluster has {MAX_TOKENS} tokens already"))?;
    Ok(TOKENS.remove(state, &oldest.permit.name))
}

fn is_name(text: &str, others: &str) -> bool {
    text.len() <= MAX_NAME
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

fn check_permit(permit: &Permit, now: Timestamp) -> Result<(), String> {
    let Permit { name, role, stacks, domains, ports, networks, expires, .. } = permit;
    let check = |is_right: bool, text: &str| if is_right { Ok(()) } else { Err(text.to_owned()) };
    check(
        is_name(name, "_.@-"),
        "a token's name has up to 64 letters, digits and the characters _ . @ -",
    )?;
    check(*expires > now, "the token would have expired already")?;
    let lengths = [stacks.len(), domains.len(), ports.len(), networks.len()];
    check(
        lengths.iter().all(|length| *length <= MAX_ENTRIES),
        &format!("a token has at most {MAX_ENTRIES} stacks, domains, ports and networks each"),
    )?;
    match role {
        TokenRole::Admin => check(stacks.is_empty(), "an admin cannot be limited to stacks"),
        _ => check(!stacks.is_empty(), "a viewer or deployer needs at least one stack (--stack)"),
    }?;
    check(
        *role == TokenRole::Deployer || lengths[1..] == [0; 3],
        "only a deployer has domains, ports and networks",
    )?;
    for stack in stacks {
        match stack.as_str() {
            ALL_STACKS => check(*role == TokenRole::Viewer, "only a viewer may have all stacks"),
            _ => check(is_name(stack, "_-"), &format!("{stack:?} is not the name of a stack")),
        }?;
    }
    for network in networks {
        let is_overlay = !["host", "bridge", "ingress"].contains(&network.as_str());
        check(
            is_name(network, "_-") && is_overlay,
            &format!("{network:?} is not the name of an overlay network that services can join"),
        )?;
    }
    for domain in domains {
        let clean = shoal_routes::host_name(domain)?;
        check(clean == *domain, &format!("write the domain {domain:?} as {clean}"))?;
    }
    let is_range = |(first, last): &(u16, u16)| (1..=*last).contains(first);
    check(
        ports.iter().all(is_range),
        "a port is from 1 to 65535, and a range must start with the lower port",
    )
}
