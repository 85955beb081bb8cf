//! What a restored state brings back that an operator may not expect.
use super::is_stopped;
use crate::protection::utc;
use shoal_model::{State, Timestamp, access::TOKENS};

/// Warnings about the valid tokens of a restored state, and about its services with 0 replicas.
pub fn revived(state: &State, now: Timestamp) -> Vec<String> {
    let mut tokens = TOKENS.values(state);
    tokens.retain(|token| !token.is_removed && token.permit.expires > now);
    let tokens = tokens.into_iter().map(|token| {
        let name = token.permit.name;
        format!(
            "token {name} ({}) is valid until {}. If you removed it after this backup, remove it \
             again: `shoal token rm {name}`",
            token.permit.role.as_str(),
            utc(token.permit.expires)
        )
    });
    let stopped = state.services.values().filter(|service| is_stopped(service)).map(|service| {
        let name = service.name();
        format!(
            "service {name} comes back with 0 replicas. To start it once its data is back: \
             `shoal service scale {name}=1`"
        )
    });
    tokens.chain(stopped).collect()
}
