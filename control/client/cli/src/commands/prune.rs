//! `prune` of containers, networks, volumes, images, and `system prune` of them all.
use super::{confirmed, filters};
use crate::{
    args::{Prune, PruneAll, SystemPrune},
    client::Client,
    error::{CliError, CliResult},
    text::{at, list, natural, number, total_size},
};
use serde_json::Value;

/// How a prune ends that the user does not want: as in Docker's client, without a message.
const CANCELLED: CliError = CliError::Silent(0);

/// A kind of objects that are removed if they are not used.
struct Kind {
    /// Docker's word in requests: `/containers/prune`.
    path: &'static str,
    /// What the response and the output call them.
    deleted: &'static str,
    heading: &'static str,
}

const CONTAINERS: Kind =
    Kind { path: "containers", deleted: "/ContainersDeleted", heading: "Deleted Containers:" };
const NETWORKS: Kind =
    Kind { path: "networks", deleted: "/NetworksDeleted", heading: "Deleted Networks:" };
const VOLUMES: Kind =
    Kind { path: "volumes", deleted: "/VolumesDeleted", heading: "Deleted Volumes:" };
const IMAGES: Kind = Kind { path: "images", deleted: "/ImagesDeleted", heading: "Deleted Images:" };
/// Shoal has no build cache, but another daemon may have one.
const BUILDS: Kind =
    Kind { path: "build", deleted: "/CachesDeleted", heading: "Deleted build cache objects:" };

impl Kind {
    /// Removes unused objects, prints their names, and returns the bytes that became free.
    async fn prune(&self, client: &Client, query: &str) -> CliResult<i64> {
        let answer: Value = client.ask(&format!("/{}/prune?{query}", self.path)).await?;
        let deleted = list(&answer, self.deleted);
        if !deleted.is_empty() {
            println!("{}", self.heading);
            deleted.iter().for_each(|one| println!("{}", name(one)));
            println!();
        }
        for kept in list(&answer, "/VolumesKept").iter().filter_map(Value::as_str) {
            eprintln!(
                "WARNING: {kept} is kept, because it may be the newest copy of its data; to remove \
                 it: `shoal volume rm {kept}`"
            );
        }
        for warning in list(&answer, "/Warnings").iter().filter_map(Value::as_str) {
            eprintln!("WARNING: {warning}");
        }
        Ok(number(&answer, "/SpaceReclaimed"))
    }
}

/// The name of an object that was removed. Images have two kinds of them.
fn name(deleted: &Value) -> String {
    match (deleted.as_str(), at(deleted, "/Untagged")) {
        (Some(name), _) => name.to_owned(),
        (None, "") => format!("deleted: {}", at(deleted, "/Deleted")),
        (None, name) => format!("untagged: {name}"),
    }
}

pub(crate) async fn containers(client: &Client, prune: &Prune) -> CliResult<()> {
    confirm(prune.force, "This will remove all stopped containers.")?;
    let query = filters(&with_defaults(client, &prune.filter))?;
    print_total(CONTAINERS.prune(client, &query).await?);
    Ok(())
}

pub(crate) async fn networks(client: &Client, prune: &Prune) -> CliResult<()> {
    let warning = "This will remove all custom networks not used by at least one container.";
    confirm(prune.force, warning)?;
    let query = filters(&with_defaults(client, &prune.filter))?;
    NETWORKS.prune(client, &query).await.map(|_| ())
}

pub(crate) async fn volumes(client: &Client, prune: &PruneAll) -> CliResult<()> {
    let mut given = with_defaults(client, &prune.filter);
    if prune.all {
        if given.iter().any(|filter| filter.starts_with("all=")) {
            let text = "conflicting options: cannot specify both --all and --filter all=1";
            return Err(CliError::usage(text));
        }
        given.push("all=true".to_owned());
    }
    let which = if prune.all { "all" } else { "anonymous" };
    let warning =
        format!("This will remove {which} local volumes not used by at least one container.");
    confirm(prune.force, &warning)?;
    print_total(VOLUMES.prune(client, &filters(&given)?).await?);
    Ok(())
}

pub(crate) async fn images(client: &Client, prune: &PruneAll) -> CliResult<()> {
    let warning = match prune.all {
        true => "This will remove all images without at least one container associated to them.",
        false => "This will remove all dangling images.",
    };
    confirm(prune.force, warning)?;
    let query = image_filters(with_defaults(client, &prune.filter), prune.all)?;
    print_total(IMAGES.prune(client, &query).await?);
    Ok(())
}

pub(crate) async fn system(client: &Client, prune: &SystemPrune) -> CliResult<()> {
    let given = with_defaults(client, &prune.filter);
    if prune.volumes && given.iter().any(|filter| filter.starts_with("until=")) {
        let text = "ERROR: The \"until\" filter is not supported with \"--volumes\"";
        return Err(CliError::usage(text));
    }
    if !prune.force && !confirmed(&warning(prune, &given)) {
        return Err(CANCELLED);
    }
    let query = filters(&given)?;
    let mut total = CONTAINERS.prune(client, &query).await?;
    total += NETWORKS.prune(client, &query).await?;
    if prune.volumes {
        total += VOLUMES.prune(client, &query).await?;
    }
    total += IMAGES.prune(client, &image_filters(given, prune.all)?).await?;
    let all = if prune.all { "all=1&" } else { "" };
    total += BUILDS.prune(client, &format!("{all}{query}")).await?;
    print_total(total);
    Ok(())
}

fn print_total(bytes: i64) {
    println!("Total reclaimed space: {}", total_size(bytes));
}

/// Asks, unless `force` is given.
fn confirm(force: bool, warning: &str) -> CliResult<()> {
    let question = format!("WARNING! {warning}\nAre you sure you want to continue?");
    match force || confirmed(&question) {
        true => Ok(()),
        false => Err(CANCELLED),
    }
}

/// Without `all` only images without a name are removed.
fn image_filters(mut given: Vec<String>, all: bool) -> CliResult<String> {
    given.push(format!("dangling={}", !all));
    filters(&given)
}

/// The filters of the flags, and those that the client's settings have for each prune. A label in
/// the settings does not count if a flag says the opposite.
fn with_defaults(client: &Client, given: &[String]) -> Vec<String> {
    let defaults = client.settings().get("pruneFilters").as_array().into_iter().flatten();
    merged(given, defaults.filter_map(Value::as_str))
}

fn merged<'a>(given: &[String], defaults: impl Iterator<Item = &'a str>) -> Vec<String> {
    let opposite = |filter: &str| match filter.split_once('=') {
        Some(("label", value)) => format!("label!={value}"),
        Some(("label!", value)) => format!("label={value}"),
        _ => String::new(),
    };
    let wanted =
        defaults.filter(|filter| filter.contains('=') && !given.contains(&opposite(filter)));
    given.iter().cloned().chain(wanted.map(str::to_owned)).collect()
}

/// What `system prune` is about to remove.
fn warning(prune: &SystemPrune, filters: &[String]) -> String {
    let mut text = "WARNING! This will remove:\n  - all stopped containers\n  \
                    - all networks not used by at least one container\n"
        .to_owned();
    if prune.volumes {
        text.push_str("  - all anonymous volumes not used by at least one container\n");
    }
    text.push_str(match prune.all {
        true => {
            "  - all images without at least one container associated to them\n  - all build cache\n"
        }
        false => "  - all dangling images\n  - unused build cache\n",
    });
    if !filters.is_empty() {
        text.push_str("\n  Items to be pruned will be filtered with:\n");
        let mut filters = filters.to_vec();
        filters.sort_by(|a, b| natural(a, b));
        filters.iter().for_each(|filter| text.push_str(&format!("  - {filter}\n")));
    }
    text.push_str("\nAre you sure you want to continue?");
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_settings_filters_give_way_to_the_flags() {
        let given = ["label!=keep".to_owned()];
        let defaults = ["label=keep", "until=24h", "nonsense"].into_iter();
        assert_eq!(merged(&given, defaults), ["label!=keep", "until=24h"]);
    }

    #[test]
    fn the_question_lists_what_is_removed() {
        let mut prune =
            SystemPrune { all: false, filter: Vec::new(), force: false, volumes: false };
        let text = warning(&prune, &[]);
        assert!(text.ends_with("  - unused build cache\n\nAre you sure you want to continue?"));
        (prune.all, prune.volumes) = (true, true);
        let text = warning(&prune, &["until=1h".to_owned()]);
        assert!(text.contains("anonymous volumes") && text.contains("all build cache"), "{text}");
        assert!(text.contains("filtered with:\n  - until=1h\n\nAre"), "{text}");
    }

    #[test]
    fn removed_images_are_names_or_ids() {
        assert_eq!(name(&json!("web")), "web");
        assert_eq!(name(&json!({ "Untagged": "web:1" })), "untagged: web:1");
        assert_eq!(name(&json!({ "Deleted": "sha256:ab" })), "deleted: sha256:ab");
    }
}
