use super::*;
use shoal_model::{BanAction, BanChange};
use std::fs;

const HOUR: BanAction = BanAction::Ban { seconds: Some(3_600) };
const LIFT: BanAction = BanAction::Lift { own: false };

fn prefixes(text: &str) -> Vec<ClientPrefix> {
    ClientPrefix::list(text).map(Result::unwrap).collect()
}

fn change(bans: &Bans, clients: &str, action: BanAction) {
    let request = BanRequest { clients: prefixes(clients), action };
    assert_eq!(bans.change_own(&request, "host").unwrap().warnings, [""; 0]);
}

/// The clients that the next daemon finds.
fn saved(data_root: &Path) -> Vec<ClientPrefix> {
    Bans::open(data_root).list().into_iter().map(|ban| ban.client).collect()
}

#[test]
fn the_next_daemon_has_the_bans_with_their_ends_also_after_a_cut_line() {
    let dir = tempfile::tempdir().unwrap();
    let bans = Bans::open(dir.path());
    change(&bans, "192.0.2.1 192.0.2.2", HOUR);
    change(&bans, "2001:db8::/32", BanAction::Ban { seconds: None });
    change(&bans, "192.0.2.1", LIFT);
    let file = dir.path().join("bans.jsonl");
    fs::write(&file, fs::read_to_string(&file).unwrap() + r#"{"clients":["19"#).unwrap();
    let bans = Bans::open(dir.path());
    let minutes = bans.list().into_iter().map(|ban| ban.seconds.map(|s| (s + 30) / 60));
    assert_eq!(minutes.collect::<Vec<_>>(), [Some(60), None]);
    change(&bans, "192.0.2.3", HOUR);
    assert_eq!(saved(dir.path()), prefixes("192.0.2.2 192.0.2.3 2001:db8::/32"));
}

#[test]
fn the_file_does_not_grow_with_bans_that_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let bans = Bans::open(dir.path());
    change(&bans, "192.0.2.1", HOUR);
    let many: String = (0..250).map(|host| format!("198.51.100.{host} ")).collect();
    for _ in 0..10 {
        change(&bans, &many, HOUR);
        change(&bans, &many, LIFT);
    }
    assert!(fs::read_to_string(dir.path().join("bans.jsonl")).unwrap().lines().count() < 8);
    assert_eq!(saved(dir.path()), prefixes("192.0.2.1"));
}

#[test]
fn a_node_that_leaves_its_cluster_keeps_only_its_own_bans() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("swarm")).unwrap();
    let bans = Bans::open(dir.path());
    change(&bans, "192.0.2.1", HOUR);
    let ban = Some(Ban { until: Ban::FOR_EVER, node: "other".into() });
    let changes = vec![BanChange { clients: prefixes("192.0.2.0/24"), ban }];
    bans.follow(BanUpdate { whole: true, changes, stamp: Timestamp(5) });
    let both = prefixes("192.0.2.0/24 192.0.2.1");
    assert_eq!(saved(dir.path()), both);
    assert_eq!(bans.find_covered(&both), Some((both[1], both[0])));
    bans.forget_cluster();
    assert_eq!(saved(dir.path()), prefixes("192.0.2.1"));
}
