//! `system df`: what images, containers and volumes take on the disk.
use super::{container, image, inspect::template, volume};
use crate::{
    client::Client,
    error::CliResult,
    table::Table,
    text::{ago, at, id, list, number, total_size},
};
use chrono::Utc;
use serde_json::{Value, json};

const IMAGE_COLUMNS: &str = "table {{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t\
                             {{.Size}}\t{{.SharedSize}}\t{{.UniqueSize}}\t{{.Containers}}";
const CONTAINER_COLUMNS: &str = "table {{.ID}}\t{{.Image}}\t{{.Command}}\t{{.LocalVolumes}}\t\
                                 {{.Size}}\t{{.RunningFor}}\t{{.Status}}\t{{.Names}}";

pub(crate) async fn run(client: &Client, format: Option<&str>, verbose: bool) -> CliResult<()> {
    let mut usage: Value = client.get("/system/df").await?;
    if !verbose {
        return summary(&usage).print_as(format);
    }
    let format = format.filter(|format| !["", "table"].contains(format));
    // Docker shows an image once here, and only what a container has written.
    for one in usage["Images"].as_array_mut().into_iter().flatten() {
        one["RepoDigests"] = Value::Null;
        if let Some(tags) = one["RepoTags"].as_array_mut() {
            tags.truncate(1);
        }
    }
    for one in usage["Containers"].as_array_mut().into_iter().flatten() {
        one["SizeRootFs"] = 0.into();
    }
    let full = format.is_some();
    let images = image::table(list(&usage, "/Images"), false, full);
    let containers = container::table(list(&usage, "/Containers"), false, full);
    let volumes = volume::table(list(&usage, "/Volumes"));
    let builds = builds(list(&usage, "/BuildCache"), full);
    if let Some(template) = template(format)? {
        let objects = |table: &Table| table.objects().collect::<Vec<_>>();
        let all = json!({
            "Images": objects(&images),
            "Containers": objects(&containers),
            "Volumes": objects(&volumes),
            "BuildCache": objects(&builds),
        });
        println!("{}", template.render(&all)?);
        return Ok(());
    }
    println!("Images space usage:\n");
    images.print_as(Some(IMAGE_COLUMNS))?;
    println!("\nContainers space usage:\n");
    containers.print_as(Some(CONTAINER_COLUMNS))?;
    println!("\nLocal Volumes space usage:\n");
    volumes.print_as(Some("table {{.Name}}\t{{.Links}}\t{{.Size}}"))?;
    let size = Part::builds(&usage).size;
    println!("\nBuild cache usage: {}\n", total_size(size));
    builds.print();
    let mut logging =
        Vec::from_iter(list(&usage, "/Containers").iter().filter(|c| number(c, "/SizeLogs") > 0));
    logging.sort_by_key(|container| -number(container, "/SizeLogs"));
    if !logging.is_empty() {
        let mut logs = Table::new(&["NAMES", "SIZE"]);
        for container in logging {
            let name = at(container, "/Names/0").trim_start_matches('/');
            logs.row(vec![name.to_owned(), total_size(number(container, "/SizeLogs"))]);
        }
        println!("\nLogs space usage:\n");
        logs.print();
    }
    Ok(())
}

/// One kind of objects on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Part {
    count: usize,
    /// Those that are used.
    active: usize,
    /// Bytes of all of them.
    size: i64,
    /// Bytes that `prune` would free.
    reclaimable: i64,
}

impl Part {
    fn images(usage: &Value) -> Part {
        let all = list(usage, "/Images");
        let is_used = |image: &&Value| number(image, "/Containers") != 0;
        let own = |image: &Value| match (number(image, "/Size"), number(image, "/SharedSize")) {
            // -1 means that the daemon has not counted them.
            (-1, _) | (_, -1) => 0,
            (size, shared) => size - shared,
        };
        let size = number(usage, "/LayersSize");
        Part {
            count: all.len(),
            active: all.iter().filter(|image| number(image, "/Containers") > 0).count(),
            size,
            reclaimable: size - all.iter().filter(is_used).map(own).sum::<i64>(),
        }
    }

    /// With the size of their files or of their logs.
    fn containers(usage: &Value, size: &str) -> Part {
        let runs = |c: &Value| ["running", "paused", "restarting"].contains(&at(c, "/State"));
        Part::of(list(usage, "/Containers"), runs, |c| number(c, size))
    }

    fn volumes(usage: &Value) -> Part {
        let is_used = |volume: &Value| number(volume, "/UsageData/RefCount") > 0;
        Part::of(list(usage, "/Volumes"), is_used, |v| number(v, "/UsageData/Size").max(0))
    }

    fn builds(usage: &Value) -> Part {
        let is_used = |build: &Value| build["InUse"] == true;
        let size = |build: &Value| if build["Shared"] == true { 0 } else { number(build, "/Size") };
        Part::of(list(usage, "/BuildCache"), is_used, size)
    }

    fn of(all: &[Value], is_used: impl Fn(&Value) -> bool, size: impl Fn(&Value) -> i64) -> Part {
        Part {
            count: all.len(),
            active: all.iter().filter(|one| is_used(one)).count(),
            size: all.iter().map(&size).sum(),
            reclaimable: all.iter().filter(|one| !is_used(one)).map(&size).sum(),
        }
    }
}

/// A row for each kind.
fn summary(usage: &Value) -> Table {
    let columns = [
        ("TYPE", "Type"),
        ("TOTAL", "TotalCount"),
        ("ACTIVE", "Active"),
        ("SIZE", "Size"),
        ("RECLAIMABLE", "Reclaimable"),
    ];
    let mut table = Table::of(&columns, &[]);
    for (kind, part) in [
        ("Images", Part::images(usage)),
        ("Containers", Part::containers(usage, "/SizeRw")),
        ("Local Volumes", Part::volumes(usage)),
        ("Build Cache", Part::builds(usage)),
        ("Logs", Part::containers(usage, "/SizeLogs")),
    ] {
        // Docker's daemon does not count them.
        if kind == "Logs" && part.size == 0 {
            continue;
        }
        let mut reclaimable = total_size(part.reclaimable);
        if part.size > 0 && kind != "Build Cache" {
            reclaimable.push_str(&format!(" ({}%)", part.reclaimable * 100 / part.size));
        }
        table.row(vec![
            kind.to_owned(),
            part.count.to_string(),
            part.active.to_string(),
            total_size(part.size),
            reclaimable,
        ]);
    }
    table
}

/// Shoal has no build cache, but another daemon may have one.
fn builds(all: &[Value], full: bool) -> Table {
    let columns = [
        ("CACHE ID", "ID"),
        ("CACHE TYPE", "CacheType"),
        ("SIZE", "Size"),
        ("CREATED", "CreatedSince"),
        ("LAST USED", "LastUsedSince"),
        ("USAGE", "UsageCount"),
        ("SHARED", "Shared"),
    ];
    let mut table = Table::of(&columns, &["Description", "InUse"]);
    for build in all {
        let flag = |key: &str| build[key] == true;
        let used = if flag("InUse") { "*" } else { "" };
        table.row(vec![
            format!("{}{used}", id(at(build, "/ID"), full)),
            at(build, "/Type").to_owned(),
            total_size(number(build, "/Size")),
            ago(at(build, "/CreatedAt"), Utc::now()),
            ago(at(build, "/LastUsedAt"), Utc::now()),
            number(build, "/UsageCount").to_string(),
            flag("Shared").to_string(),
            at(build, "/Description").to_owned(),
            flag("InUse").to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_is_not_reclaimable() {
        let volume =
            |used: i64, size: i64| json!({ "UsageData": { "RefCount": used, "Size": size } });
        let usage = json!({
            "LayersSize": 1000,
            "Images": [
                { "Containers": 1, "Size": 600, "SharedSize": 100 },
                { "Containers": 0, "Size": 500, "SharedSize": 100 },
            ],
            "Containers": [
                { "State": "running", "SizeRw": 30 },
                { "State": "exited", "SizeRw": 10 },
            ],
            "Volumes": [volume(1, 5), volume(0, 7), volume(0, -1)],
            "BuildCache": null,
        });
        let part = |count, active, size, reclaimable| Part { count, active, size, reclaimable };
        assert_eq!(Part::images(&usage), part(2, 1, 1000, 500));
        assert_eq!(Part::containers(&usage, "/SizeRw"), part(2, 1, 40, 10));
        assert_eq!(Part::volumes(&usage), part(3, 1, 12, 7));
        assert_eq!(Part::builds(&usage), part(0, 0, 0, 0));
        let shown = summary(&usage).render();
        assert!(
            shown.contains("Images          2         1         1kB       500B (50%)"),
            "{shown}"
        );
    }
}
