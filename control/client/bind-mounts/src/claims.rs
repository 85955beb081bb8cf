//! The survey's claims, indexed for questions that are asked about each mount.
use crate::{Claim, PathMap, Stack, Survey};
use std::collections::{HashMap, HashSet};

#[derive(Default)]
pub(crate) struct Claims<'a> {
    pub(crate) all: PathMap<&'a Claim>,
    /// Leaves out claims that differ from another only in their service's name.
    pub(crate) distinct: PathMap<&'a Claim>,
    pub(crate) by_service: HashMap<&'a str, PathMap<&'a Claim>>,
    /// The host paths of the stack's present and former services, by each of their endings.
    pub(crate) by_ending: HashMap<&'a str, Vec<&'a Claim>>,
}

impl<'a> Claims<'a> {
    pub(crate) fn of(stack: &Stack, survey: &'a Survey) -> Claims<'a> {
        let prefix = format!("{}_", stack.name);
        let orphans: HashSet<&String> = stack.orphans.iter().map(|orphan| &orphan.name).collect();
        let mut claims = Claims::default();
        let mut seen = HashSet::new();
        for claim in &survey.claims {
            let is_in_file = survey.services.contains_key(&claim.service);
            let node = claim.node.as_ref().map(|node| &node.0);
            claims.all.insert(&claim.name, claim);
            claims.by_service.entry(&claim.service).or_default().insert(&claim.name, claim);
            if seen.insert((&claim.name, node, claim.is_in_use, is_in_file)) {
                claims.distinct.insert(&claim.name, claim);
            }
            let is_former = !claim.is_in_use && claim.service.starts_with(&prefix);
            if is_in_file || is_former || orphans.contains(&claim.service) {
                for (slash, _) in claim.name.match_indices('/') {
                    claims.by_ending.entry(&claim.name[slash + 1..]).or_default().push(claim);
                }
            }
        }
        claims
    }
}
