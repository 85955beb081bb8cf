use super::*;
use shoal_dns::PublicZone;

fn peer(number: u16, tasks: u16) -> NetPeer {
    let [a, b] = number.to_be_bytes();
    NetPeer {
        hostname: format!("node-{number}"),
        public_key: format!("key-{number}"),
        endpoint: ([192, 0, a, b], 51_820).into(),
        allowed_ips: (0..tasks).map(|task| IpAddr::from([10, a, b, task as u8]).into()).collect(),
        overlay: None,
        accepts_aes: number.is_multiple_of(2),
        paths: crate::PeerPaths::default(),
    }
}

fn table(peers: Vec<NetPeer>, tasks: &[&str]) -> NetTable {
    let endpoint = |task: &&str| NetEndpoint {
        task: (*task).to_owned(),
        service: "web".to_owned(),
        netns: "/run/netns".into(),
        netns_cookie: 1,
        networks: vec![],
        resolvers: vec![],
        outbound: true,
    };
    let mut zone = PublicZone::default();
    for task in tasks {
        zone.add(task, "app", &[[192, 0, 2, tasks.len() as u8].into()], &[]);
    }
    NetTable {
        generation: peers.len() as u64,
        uplink_mtu: Some(1_300 + tasks.len() as u32),
        peers,
        zone,
        endpoints: tasks.iter().map(endpoint).collect(),
        ..NetTable::default()
    }
}

fn sorted(mut table: NetTable) -> NetTable {
    table.peers.sort_by(|a, b| a.public_key.cmp(&b.public_key));
    table.endpoints.sort_by(|a, b| a.task.cmp(&b.task));
    table
}

#[test]
fn a_change_leads_from_any_table_to_any_other() {
    let tables = [
        table(vec![], &[]),
        table(vec![peer(1, 2), peer(2, 0)], &["a"]),
        table(vec![peer(2, 1), peer(3, 1), peer(1, 2)], &["b", "a"]),
    ];
    for old in &tables {
        for new in &tables {
            let mut now = old.clone();
            now.change(old.change_to(new));
            assert_eq!(sorted(now), sorted(new.clone()));
        }
    }
}

#[test]
fn one_task_more_among_ten_thousand_takes_little() {
    let peers = |tasks_of_first| {
        let tasks = |number| if number == 0 { tasks_of_first } else { 10 };
        (0..1_000).map(|number| peer(number, tasks(number))).collect()
    };
    let change = table(peers(10), &[]).change_to(&table(peers(11), &[]));
    let bytes = serde_json::to_vec(&change).unwrap().len();
    assert!(bytes < 1_000, "{bytes}");
}
