//! The totals of `docker system df`, which Docker 29's client no longer computes itself.
use serde_json::{Value, json};

/// What one object adds to the totals of its kind.
struct Share {
    bytes: u64,
    is_active: bool,
}

/// A kind of object in the response.
struct Kind {
    /// The field with the objects.
    list: &'static str,
    /// The field with their totals.
    name: &'static str,
    share_of: fn(&Value) -> Share,
}

const KINDS: [Kind; 4] = [
    Kind { list: "Images", name: "ImageUsage", share_of: image },
    Kind { list: "Containers", name: "ContainerUsage", share_of: container },
    Kind { list: "Volumes", name: "VolumeUsage", share_of: volume },
    Kind { list: "BuildCache", name: "BuildCacheUsage", share_of: cache_record },
];

/// Adds the totals of each list in a response. With `verbose`, the lists move into the totals.
pub(crate) fn add_totals(answer: &mut Value, verbose: bool) {
    for Kind { list, name, share_of } in KINDS {
        let Some(items) = answer[list].as_array() else { continue };
        let shares: Vec<Share> = items.iter().map(share_of).collect();
        let active = || shares.iter().filter(|share| share.is_active);
        // Layers that several images share are in no image's own bytes.
        let size = match list {
            "Images" => bytes(&answer["LayersSize"]),
            _ => shares.iter().map(|share| share.bytes).sum(),
        };
        let needed: u64 = active().map(|share| share.bytes).sum();
        let mut totals = json!({
            "TotalCount": shares.len(),
            "ActiveCount": active().count(),
            "TotalSize": size,
            "Reclaimable": size.saturating_sub(needed),
        });
        if verbose {
            totals["Items"] = answer[list].take();
        }
        answer[name] = totals;
    }
}

/// A size of -1 is unknown, and counts as nothing.
fn bytes(size: &Value) -> u64 {
    size.as_u64().unwrap_or(0)
}

fn image(image: &Value) -> Share {
    let bytes = bytes(&image["Size"]).saturating_sub(bytes(&image["SharedSize"]));
    Share { bytes, is_active: image["Containers"] != 0 }
}

fn container(container: &Value) -> Share {
    let is_active =
        ["running", "paused", "restarting"].iter().any(|state| container["State"] == *state);
    Share { bytes: bytes(&container["SizeRw"]), is_active }
}

fn volume(volume: &Value) -> Share {
    let usage = &volume["UsageData"];
    Share { bytes: bytes(&usage["Size"]), is_active: usage["RefCount"] != 0 }
}

fn cache_record(record: &Value) -> Share {
    let bytes = if record["Shared"] == true { 0 } else { bytes(&record["Size"]) };
    Share { bytes, is_active: record["InUse"] == true }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer() -> Value {
        json!({
            "LayersSize": 130,
            "Images": [
                { "Size": 110, "SharedSize": 100, "Containers": 1 },
                { "Size": 120, "SharedSize": 100, "Containers": 0 },
            ],
            "Containers": null,
            "Volumes": [
                { "UsageData": { "Size": 7, "RefCount": 0 } },
                { "UsageData": { "Size": -1, "RefCount": 2 } },
            ],
        })
    }

    #[test]
    fn only_the_requested_kinds_get_totals_and_their_lists_stay() {
        let mut answer = answer();
        add_totals(&mut answer, false);
        let images =
            json!({ "TotalCount": 2, "ActiveCount": 1, "TotalSize": 130, "Reclaimable": 120 });
        let volumes =
            json!({ "TotalCount": 2, "ActiveCount": 1, "TotalSize": 7, "Reclaimable": 7 });
        assert_eq!(answer["ImageUsage"], images);
        assert_eq!(answer["VolumeUsage"], volumes);
        assert!(answer["ContainerUsage"].is_null() && answer["Images"].is_array());
    }

    #[test]
    fn a_verbose_response_has_each_list_once() {
        let mut verbose = answer();
        add_totals(&mut verbose, true);
        assert_eq!(verbose["ImageUsage"]["Items"], answer()["Images"]);
        assert!(verbose["Images"].is_null());
    }
}
