//! Which label was meant by a name that the table does not have.
use crate::{
    ALL, ALLOW_CLIENTS, ALLOW_FROM, DENY_CLIENTS, HTTP_ALLOW, HTTP_USERS, Label, find, unquoted,
};

/// Letters that may be wrong, missing, extra or swapped in a name that is nearly right.
pub(crate) const MAX_SLIPS: usize = 2;

/// Beginnings of words by which people guess at a guard's name, with the guard of routes and that of
/// ports which comes closest.
const GUESSES: [(&[&str], &str, &str); 3] = [
    (&["user", "passw", "htpasswd", "auth", "basicauth"], HTTP_USERS, ""),
    (&["deny", "blocklist", "blacklist"], HTTP_ALLOW, DENY_CLIENTS),
    (&["allow", "ipallow", "whitelist", "ipwhitelist"], HTTP_ALLOW, ALLOW_CLIENTS),
];

/// The number of slips between two texts, if it is at most `limit`.
pub(crate) fn slips(given: &str, known: &str, limit: usize) -> Option<usize> {
    // This also keeps the cost independent of the length of the user's text.
    let may_fit = given.len().abs_diff(known.len()) <= limit;
    may_fit.then(|| strsim::osa_distance(given, known)).filter(|slips| *slips <= limit)
}

/// A name in lower case, without quotes, and without the value of a list's entry `NAME: VALUE`.
pub(crate) fn bare(name: &str) -> String {
    unquoted(name.split(':').next().unwrap_or_default()).to_ascii_lowercase()
}

fn dotted(name: &str) -> String {
    bare(name).replace(['-', '_', '/'], ".")
}

/// The row that an unknown name was probably meant to be. Of two equally near ones it is the guard.
pub(crate) fn meant(name: &str) -> Option<&'static Label> {
    let given = dotted(name);
    // Labels of other programs differ in their first word.
    (4..=6).find_map(|length| slips(given.get(..length)?, "shoal", 1))?;
    let rows = || ALL.iter().filter(|row| !row.places.is_empty() && row.name.starts_with("shoal."));
    let near = rows().filter_map(|row| Some((slips(&given, &dotted(row.name), MAX_SLIPS)?, row)));
    let nearest = near.min_by_key(|(slips, row)| (*slips, !row.guards)).map(|(_, row)| row);
    if nearest.is_some() || !bare(name).starts_with("shoal.") {
        return nearest;
    }
    let rest = given.strip_prefix("shoal.")?;
    // The word in the middle is missing, or is that of another group.
    let has_same_end = |row: &&Label| {
        let last = row.name.rsplit('.').next().unwrap_or_default();
        rest == dotted(last) || (last.contains('-') && rest.ends_with(&dotted(last)))
    };
    let mut guards = rows().filter(|row| row.guards && row.name != crate::HTTP_PATH);
    guards.find(has_same_end).or_else(|| guessed(rest))
}

fn guessed(rest: &str) -> Option<&'static Label> {
    let has = |start: &&str| rest.split('.').any(|word| word.starts_with(start));
    let fitting = GUESSES.iter().filter(|(starts, ..)| starts.iter().any(has));
    let mut names =
        fitting.map(|(_, route, port)| if rest.starts_with("http") { route } else { port });
    // Every label of a policy guards.
    names
        .find_map(|name| find(name))
        .or_else(|| find(ALLOW_FROM).filter(|_| rest.starts_with("polic")))
}

/// Whether a name that the table does not have was probably meant to be one of Shoal's guards.
pub fn resembles_guard(name: &str) -> bool {
    find(name).is_none() && meant(name).is_some_and(|row| row.guards)
}
