//! The numbers of a container's statistics, as Docker's client computes and shows them. Pure.
use crate::{
    table::Table,
    text::{at, binary_size, id, list, number, size},
};
use serde_json::Value;

/// What a cell shows without statistics.
const NONE: &str = "--";

/// A container that is shown.
pub(super) struct Entry {
    /// As the user has given it, else its id.
    pub(super) name: String,
    /// Its latest statistics, if there are any.
    pub(super) usage: Option<Usage>,
}

/// What a container uses.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Usage {
    id: String,
    name: String,
    /// Per cent of one CPU.
    cpu: f64,
    /// Bytes, and the most that it may have.
    memory: i64,
    memory_limit: i64,
    /// Bytes received and sent.
    network: [i64; 2],
    /// Bytes read and written.
    disk: [i64; 2],
    processes: i64,
}

impl Usage {
    pub(super) fn new(stats: &Value) -> Usage {
        let networks = stats["networks"].as_object();
        let network = |key| networks.into_iter().flatten().map(|(_, n)| number(n, key)).sum();
        let operations = list(stats, "/blkio_stats/io_service_bytes_recursive");
        let disk = |first: &str| {
            let is_kind = |one: &&Value| at(one, "/op").to_lowercase().starts_with(first);
            operations.iter().filter(is_kind).map(|one| number(one, "/value")).sum()
        };
        Usage {
            id: at(stats, "/id").to_owned(),
            name: at(stats, "/name").trim_start_matches('/').to_owned(),
            cpu: cpu(stats),
            memory: memory(&stats["memory_stats"]),
            memory_limit: number(stats, "/memory_stats/limit"),
            network: [network("/rx_bytes"), network("/tx_bytes")],
            disk: [disk("r"), disk("w")],
            processes: number(stats, "/pids_stats/current"),
        }
    }

    /// What containers use together, of so many bytes of memory.
    pub(super) fn sum(all: &[&Usage], memory_limit: i64) -> Usage {
        let sum =
            |of: &dyn Fn(&Usage) -> i64| all.iter().fold(0, |sum, one| of(one).saturating_add(sum));
        Usage {
            cpu: all.iter().fold(0.0, |sum, one| sum + one.cpu),
            memory: sum(&|one| one.memory),
            memory_limit,
            network: [0, 1].map(|way| sum(&|one| one.network[way])),
            disk: [0, 1].map(|way| sum(&|one| one.disk[way])),
            processes: sum(&|one| one.processes),
            ..Usage::default()
        }
    }

    /// Per cent of the limit.
    fn memory_part(&self) -> f64 {
        match self.memory_limit {
            0 => 0.0,
            limit => self.memory as f64 / limit as f64 * 100.0,
        }
    }
}

/// The part of the whole system's time since the last statistics, in per cent of one CPU.
fn cpu(stats: &Value) -> f64 {
    let since = |key: &str| {
        let at = |when: &str| number(stats, &format!("/{when}/{key}"));
        (at("cpu_stats") - at("precpu_stats")) as f64
    };
    let (own, all) = (since("cpu_usage/total_usage"), since("system_cpu_usage"));
    let cpus = match number(stats, "/cpu_stats/online_cpus") {
        0 => list(stats, "/cpu_stats/cpu_usage/percpu_usage").len() as f64,
        cpus => cpus as f64,
    };
    if own > 0.0 && all > 0.0 { own / all * cpus * 100.0 } else { 0.0 }
}

/// Without the part of the page cache that the kernel would free first. Its name depends on the
/// version of the cgroups.
fn memory(stats: &Value) -> i64 {
    let usage = number(stats, "/usage");
    let cache = ["/stats/total_inactive_file", "/stats/inactive_file"];
    let cache = cache.iter().find_map(|key| stats.pointer(key).and_then(Value::as_i64));
    usage - cache.filter(|cache| *cache < usage).unwrap_or(0)
}

/// The columns of [`cells`].
pub(super) const COLUMNS: [(&str, &str); 6] = [
    ("CPU %", "CPUPerc"),
    ("MEM USAGE / LIMIT", "MemUsage"),
    ("MEM %", "MemPerc"),
    ("NET I/O", "NetIO"),
    ("BLOCK I/O", "BlockIO"),
    ("PIDS", "PIDs"),
];

pub(super) fn cells(usage: Option<&Usage>) -> [String; 6] {
    let Some(usage) = usage else {
        return [NONE, "-- / --", NONE, NONE, NONE, NONE].map(str::to_owned);
    };
    let pair = |[first, second]: [i64; 2]| format!("{} / {}", size(first), size(second));
    [
        format!("{:.2}%", usage.cpu),
        format!("{} / {}", binary_size(usage.memory), binary_size(usage.memory_limit)),
        format!("{:.2}%", usage.memory_part()),
        pair(usage.network),
        pair(usage.disk),
        usage.processes.to_string(),
    ]
}

pub(super) fn table(entries: &[Entry], full: bool) -> Table {
    let columns = [&[("CONTAINER ID", "ID"), ("NAME", "Name")][..], &COLUMNS].concat();
    let mut table = Table::of(&columns, &["Container"]);
    for Entry { name, usage } in entries {
        let mut row = match usage {
            None => vec![String::new(), NONE.to_owned()],
            Some(usage) => vec![id(&usage.id, full), usage.name.clone()],
        };
        row.extend(cells(usage.as_ref()));
        row.push(name.clone());
        table.row(row);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn entry(usage: Option<Usage>) -> Entry {
        Entry { name: "web".to_owned(), usage }
    }

    #[test]
    fn statistics_become_docker_s_cells() {
        let times = |own: i64, all: i64| {
            json!({
                "cpu_usage": { "total_usage": own },
                "system_cpu_usage": all,
                "online_cpus": 4,
            })
        };
        let stats = json!({
            "id": "0123456789abcdef",
            "name": "/web",
            "cpu_stats": times(300, 2000),
            "precpu_stats": times(200, 1000),
            "memory_stats": {
                "usage": 5 << 20,
                "limit": 8 << 20,
                "stats": { "inactive_file": 1 << 20 },
            },
            "networks": { "a": { "rx_bytes": 1000, "tx_bytes": 1 }, "b": { "rx_bytes": 500 } },
            "blkio_stats": { "io_service_bytes_recursive": [
                { "op": "read", "value": 7 }, { "op": "Write", "value": 8 },
            ] },
            "pids_stats": { "current": 3 },
        });
        let shown = table(&[entry(Some(Usage::new(&stats)))], false);
        let object = shown.objects().next().unwrap();
        let expected = json!({
            "ID": "0123456789ab",
            "Name": "web",
            "CPUPerc": "40.00%",
            "MemUsage": "4MiB / 8MiB",
            "MemPerc": "50.00%",
            "NetIO": "1.5kB / 1B",
            "BlockIO": "7B / 8B",
            "PIDs": "3",
            "Container": "web",
        });
        assert_eq!(object, expected);
    }

    #[test]
    fn a_container_without_statistics_has_empty_cells() {
        let object = table(&[entry(None)], false).objects().next().unwrap();
        assert_eq!((&object["MemUsage"], &object["PIDs"]), (&json!("-- / --"), &json!("--")));
        let idle = Usage::new(&json!({ "name": "/web" }));
        assert_eq!((idle.cpu, idle.memory, idle.memory_part()), (0.0, 0, 0.0));
    }
}
