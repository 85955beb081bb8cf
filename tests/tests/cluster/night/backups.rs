use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::whole,
    status::advised,
};
use shoal_tests::{Cluster, Node, web_image};
use std::fs;

const PAGE: &str = include_str!("../../../../docs/backups.md");

/// A directory that all nodes see, and its password file as Windows saves it.
fn repository(cluster: &Cluster) -> [String; 2] {
    let paths =
        ["repository", "key"].map(|name| cluster.directory().join(name).display().to_string());
    fs::write(&paths[1], "\u{feff}open sesame\r\n").unwrap();
    paths
}

/// Backs up the service `db` and a site, deletes all three hosts, and runs the manual's commands.
pub(super) fn from_nothing(cluster: &mut Cluster) {
    let [location, key] = repository(cluster);
    sh(cluster.node(0),
        "shoal http enable --ca own; echo precious | shoal secret create word -
         shoal node update --label-add site=yes node3; shoal service update -d --label-add shoal.backup=@daily db
         shoal service create -d --name web --secret word -l shoal.http.host=shop.example \
             --constraint node.labels.site==yes shoal-web:1"
    );
    let certificate = |node: &Node| {
        let script = format!(
            "openssl s_client -connect {}:443 -servername shop.example </dev/null | openssl x509 -noout -ext subjectAltName -fingerprint",
            node.addr()
        );
        sh_until(node, &script, "shop.example");
        sh(node, &script)
    };
    let before = certificate(cluster.node(0));
    sh(
        cluster.node(0),
        &format!(
            "shoal backup enable --repository {location} --password-file {key}; shoal backup run"
        ),
    );

    cluster.boot(&[0, 1, 2]).unwrap();
    for node in cluster.nodes() {
        fs::remove_dir_all(node.data_root()).unwrap();
        node.start_daemon().unwrap();
    }
    // This stands in for a registry.
    cluster.load_image(&web_image().unwrap()).unwrap();
    let section = PAGE.split("\n## ").find(|section| section.starts_with("From nothing")).unwrap();
    let commands = Vec::from_iter(
        section.lines().filter_map(|line| line.strip_prefix("node")?.split_once("# ")),
    );
    assert!((1..=5).contains(&commands.len()));
    let (first, mut join) = (cluster.node(0), String::new());
    for (_, command) in commands {
        match command {
            "systemctl stop shoal" => first.stop_daemon().unwrap(),
            "systemctl start shoal" => first.start_daemon().unwrap(),
            "shoal join TOKEN ADDRESS" => {
                cluster.nodes()[1..].iter().for_each(|node| drop(sh(node, &join)))
            }
            _ if command.contains("LOCATION") => {
                let filled = command.replace("LOCATION", &location).replace("FILE", &key);
                let printed = sh(first, &format!("{filled} --data-root $PWD"));
                join = printed
                    .lines()
                    .find_map(|line| line.split_once("as managers: "))
                    .unwrap()
                    .1
                    .to_owned();
            }
            _ => eprintln!("{}", sh(first, &format!("{command} <<<y"))),
        }
    }
    whole(cluster);
    sh_until(first, "shoal service exec web cat /run/secrets/word", "precious");
    assert_eq!(certificate(first), before);
    assert!(!sh(first, "shoal backup ls").contains("paused"));
}

#[test]
fn backups_are_made_tested_and_thinned_out_and_each_failure_is_named() {
    let cluster = own_swarm(2);
    let ([one, two], [location, key]) =
        ([0, 1].map(|index| cluster.node(index)), repository(&cluster));
    let restic = format!("restic --no-cache -r {location} -p {key}");
    let snapshots = || sh(one, "shoal backup ls data --format '{{.ID}}'");
    sh(
        two,
        "shoal volume create data; cd volumes/data/_data; echo first >row; head -c 3M /dev/urandom >large",
    );
    sh_until(one, "shoal volume ls --cluster", "node2");
    sh(
        one,
        "shoal service create -d --name app -l shoal.backup='@every 24h' -l shoal.backup.keep=last=1 \
         --restart-delay 0s --mount src=data,dst=/data shoal-web:1",
    );
    advised(one, "backup-overdue", "cluster").follow(
        "shoal backup enable --repository LOCATION --password-file FILE",
        &[("LOCATION", &location), ("FILE", &key)],
    );
    sh_fails(
        one,
        &format!(
            "echo wrong >key; shoal backup enable --repository {location} --password-file key"
        ),
        "password does not open",
    );
    let has_done = |work: &str| {
        shoal_tests::wait_for(work, shoal_tests::patiently() * 2, || {
            let all = cluster.object("/shoal/backups")?;
            anyhow::ensure!(
                all["Series"][1]["History"][work]["SucceededNano"].is_number(),
                "{all}"
            );
            Ok(())
        })
    };
    has_done("Prune").unwrap();
    let first = snapshots();
    assert_eq!(
        sh(one, &format!("{restic} dump {first} /data@app.tar | tar -xO --wildcards '*row'")),
        "first"
    );

    // A volume that cannot be read leaves no snapshot, and a repository that is away is not made anew.
    sh(two, "mv volumes/data/_data volumes/data/away");
    sh_fails(one, "shoal backup run data", "cannot back up volume data");
    assert_eq!(snapshots(), first);
    sh(
        two,
        &format!(
            "mv {location} {location}.away; cd volumes/data; mv away _data; echo second >_data/row"
        ),
    );
    sh_fails(one, "shoal backup run data", "there is no repository");
    let failed = advised(one, "backup-failed", "volume data").saying("there is no repository");
    sh(one, &format!("mv -T {location}.away {location}"));
    failed.follow("shoal backup run *", &[]);
    sh_until(one, &format!("shoal backup ls data | grep -c {first} || true"), "0");

    // This restic holds an exclusive lock while it waits for its input.
    sh(
        one,
        &format!(
            "mkfifo input; {restic} --retry-lock 1m key passwd --new-password-file input &>/dev/null & echo $! >pid"
        ),
    );
    sh_until(one, "shoal backup run @state 2>&1", "the repository is locked");
    sh(one, "kill -KILL $(cat pid)");
    sh_until(one, "shoal backup run @state", "is saved");

    sh_fails(one, "shoal backup restore data", "shoal service scale app=0");
    sh(one, "shoal backup restore data --as look --node node1");
    assert_eq!(sh(one, "cat volumes/look/_data/row"), "second");
    sh(
        one,
        &format!(
            "cp -a {location}/data packs; find {location}/data -size +500k -exec shred -n1 -x {{}} +"
        ),
    );
    sh_fails(one, "shoal backup test data", "the snapshot cannot be read");
    sh_fails(
        one,
        "shoal backup restore data --as look --node node1",
        "the snapshot cannot be read",
    );
    assert_eq!(sh(one, "shoal volume ls -q; cat volumes/look/_data/row"), "look\nsecond");
    let damaged = advised(one, "backup-failed", "volume data").saying("the test of its restore");
    sh(one, &format!("cp -aT packs {location}/data"));
    damaged.follow("shoal backup test *", &[]);

    sh(one, "shoal swarm backup state");
    one.stop_daemon().unwrap();
    sh(one, "shoal swarm restore --data-root $PWD state");
    one.start_daemon_with(&[("PATH", "/usr/sbin:/usr/bin".as_ref())]).unwrap();
    if !["/usr/sbin/restic", "/usr/bin/restic"].iter().any(|path| fs::exists(path).unwrap()) {
        sh_until(one, "shoal backup enable 2>&1", "restic is not installed");
    }
    one.restart_daemon().unwrap();
    advised(one, "backup-overdue", "cluster").saying("paused").follow("shoal backup enable", &[]);
}
