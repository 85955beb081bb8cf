//! Follows a manager's service discovery as Prometheus does, for runs that have no Prometheus.

use crate::engine_api;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::{collections::BTreeMap, path::Path};

/// Scrapes every target through a manager's socket. Returns the pages by their label `instance`.
pub fn scrape_all(socket: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let get = |path: &str| {
        let response = engine_api(socket, "GET", path, "")?;
        ensure!(response.status == 200, "{path}: {} {}", response.status, response.body);
        Ok(response.body)
    };
    let mut pages = BTreeMap::new();
    for target in serde_json::from_str::<Vec<Value>>(&get("/shoal/metrics/targets")?)? {
        let label = |name: &str| target["labels"][name].as_str().context("a label is missing");
        pages.insert(label("instance")?.to_owned(), get(label("__metrics_path__")?)?);
    }
    Ok(pages)
}
