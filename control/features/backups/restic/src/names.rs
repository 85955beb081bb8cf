//! How a snapshot's series, set and images are written in the repository.
use serde_json::Value;
use shoal_model::{
    Timestamp,
    backups::{STATE, Snapshot, Stored},
};

const SET_TAG: &str = "set-of=";
const SEQUENCE_TAG: &str = "sequence=";
const IMAGE_TAG: &str = "image=";
/// restic would read a slash as a directory.
const ESCAPES: [(&str, &str); 2] = [("%", "%25"), ("/", "%2F")];

/// The path of a snapshot's only file.
pub(crate) fn file(series: &str) -> String {
    let name = ESCAPES.iter().fold(series.to_owned(), |name, (from, to)| name.replace(from, to));
    format!("/{name}.{}", if series == STATE { "backup" } else { "tar" })
}

/// The flags of `restic backup` for this snapshot. Its time is in UTC.
pub(crate) fn flags(new: &Stored) -> Vec<String> {
    let Snapshot { series, cluster, time, .. } = &new.snapshot;
    let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
    let mut flags = vec![
        "--tag=shoal".to_owned(),
        format!("--host={cluster}"),
        format!("--time={}", time.strftime("%Y-%m-%d %H:%M:%S%.f")),
        format!("--stdin-filename={}", &file(series)[1..]),
    ];
    if new.set_size > 1 {
        flags.push(format!("--tag={SET_TAG}{}", new.set_size));
    }
    flags.extend(new.snapshot.sequence.map(|number| format!("--tag={SEQUENCE_TAG}{number}")));
    flags.extend(new.images.iter().map(|id| format!("--tag={IMAGE_TAG}{id}")));
    flags
}

/// Reads an entry of `restic snapshots --json`.
pub(crate) fn parse(one: &Value) -> Option<Stored> {
    let (name, _) = one["paths"][0].as_str()?.strip_prefix('/')?.rsplit_once('.')?;
    let time: jiff::Timestamp = one["time"].as_str()?.parse().ok()?;
    let tags = one["tags"].as_array()?;
    let tagged = |key| tags.iter().filter_map(move |tag| tag.as_str()?.strip_prefix(key));
    let snapshot = Snapshot {
        id: one["id"].as_str()?.to_owned(),
        series: ESCAPES.iter().rfold(name.to_owned(), |name, (to, from)| name.replace(from, to)),
        cluster: one["hostname"].as_str()?.to_owned(),
        time: Timestamp(time.as_nanosecond().try_into().ok()?),
        size: one["summary"]["total_bytes_processed"].as_u64().unwrap_or(0),
        sequence: tagged(SEQUENCE_TAG).find_map(|number| number.parse().ok()),
        saved_as: None,
    };
    Some(Stored {
        snapshot,
        set_size: tagged(SET_TAG).find_map(|count| count.parse().ok()).unwrap_or(1),
        images: tagged(IMAGE_TAG).map(str::to_owned).collect(),
    })
}
