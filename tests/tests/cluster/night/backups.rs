use super::{repository, repository_flags};
use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::whole,
    status::advised,
};
use shoal_tests::{Cluster, Node};
use std::fs;

const PAGE: &str = include_str!("../../../../docs/data/backup-restore.md");

/// Backs up the service `db` and a site, deletes all three hosts, and runs the manual's commands.
pub(super) fn from_nothing(cluster: &mut Cluster) {
    let [location, key] = repository(cluster, "repository");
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
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Disaster")).unwrap();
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
        ([0, 1].map(|index| cluster.node(index)), repository(&cluster, "repository"));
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

    // This is how version 0.4.0 made a snapshot.
    let id = cluster.object("/swarm").unwrap()["ID"].as_str().unwrap().to_owned();
    let old = sh(
        one,
        &format!(
            "shoal volume backup data | {restic} backup --tag=shoal --host {id} --time '2020-01-01 00:00:00' \
         --stdin-filename data@app.tar --stdin | sed -n 's/^snapshot \\(.*\\) saved/\\1/p'"
        ),
    );
    sh(one, &format!("shoal backup restore data --snapshot {old} --as old --node node2"));
    assert_eq!(sh(two, "cat volumes/old/_data/row"), "first");

    // A volume that cannot be read leaves no snapshot, and a repository that is away is not made anew.
    sh(two, "mv volumes/data/_data volumes/data/away");
    sh_fails(one, "shoal backup run data", "cannot back up volume data");
    assert_eq!(snapshots(), format!("{old}\n{first}"));
    sh(
        two,
        &format!(
            "mv {location} {location}.away; cd volumes/data; mv away _data; echo second >_data/row"
        ),
    );
    // The node may have reported the volume as missing meanwhile, and needs a moment to correct that.
    sh_until(one, "! shoal backup run data 2>&1", "there is no repository");
    sh_fails(one, "shoal backup run data", "there is no repository");
    let failed = advised(one, "backup-failed", "volume data").saying("there is no repository");
    sh(one, &format!("mv -T {location}.away {location}"));
    failed.follow("shoal backup run *", &[]);
    sh_until(one, &format!("shoal backup ls data | grep -c {old} || true"), "0");
    assert!(snapshots().contains(&first), "the last two days are kept whole");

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
    // A leader has died on another host while it held such a lock. The pipe opens once it has it.
    sh(one, &format!(
        "unshare --uts busybox sh -c 'hostname shoal-{id}; exec {restic} --retry-lock 1m key passwd --new-password-file input' &>/dev/null &
         timeout 300 sh -c \"exec 3>input; kill -KILL $!\""
    ));
    sh(one, "shoal backup run @state");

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
    let damaged = advised(one, "backup-failed", "volume data").saying("the restore test");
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

#[test]
fn all_data_of_a_task_is_saved_at_one_moment_and_comes_back_from_nothing() {
    let mut cluster = own_swarm(1);
    let flags = repository_flags(&cluster, "repository");
    let node = cluster.node(0);
    sh(node,
        "shoal create --name base shoal-web:1; shoal commit -c 'VOLUME /db/data' base app:1
         mkdir site; shoal token create ci --role admin
         create='shoal service create -d -l shoal.backup=@yearly --restart-delay 0s --stop-signal KILL'
         $create --name notes app:1
         $create --name app --mount src=rows,dst=/db --mount type=bind,src=$PWD/site,dst=/site app:1"
    );
    let inside = |service, script| format!("shoal service exec {service} sh -c '{script}'");
    // At any moment, these two files differ by one line at most.
    let write =
        "(while :; do echo >>/db/data/n; echo >>/site/n; usleep 20000; done) >/dev/null 2>&1 &";
    sh_until(node, &inside("notes", "echo note | tee /db/data/row"), "note");
    sh_until(node, &inside("app", "echo page | tee /site/row"), "page");
    sh(node, &inside("app", write));
    sh_until(node, "test -s site/n && echo written", "written");
    // The leader backs up only the volumes that their node has reported.
    sh_until(node, "shoal volume ls --cluster", "rows");
    let printed = sh(node, &format!("shoal backup enable {flags}; shoal backup run rows 2>&1"));
    assert!(printed.contains("WARNING: volume rows: the last backup is empty"), "{printed}");
    advised(node, "backup-shrunk", "volume rows").follow("shoal backup accept *", &[]);
    sh(node, "shoal backup run notes.1:/db/data @state");
    let is_back = |node: &Node| {
        sh_until(node, &inside("app", "cat /site/row"), "page");
        let counts = sh(node, &inside("app", "wc -l </db/data/n; wc -l </site/n"));
        let counts = Vec::from_iter(counts.lines().map(|line| line.parse::<u32>().unwrap()));
        assert!(counts[0].abs_diff(counts[1]) <= 1, "{counts:?}");
    };

    sh(node, "echo spoilt >site/row; shoal service scale -d app=0");
    sh_until(node, "shoal service ps -q app | wc -l", "0");
    let printed = sh(node, "shoal backup restore rows; shoal service scale -d app=1");
    assert!(printed.contains("app.1:/db/data on node1 has the content"), "{printed}");
    assert_eq!(sh(node, "cat volumes/host-*.replaced-*/_data/row"), "spoilt");
    is_back(node);
    sh(node, "shoal backup run @state");

    cluster.boot(&[0]).unwrap();
    let node = cluster.node(0);
    fs::remove_dir_all(node.data_root()).unwrap();
    fs::create_dir(node.data_root()).unwrap();
    let printed = sh(node, &format!("shoal swarm restore {flags} --data-root $PWD 2>&1"));
    assert!(printed.contains("token ci (admin) is valid"), "{printed}");
    node.start_daemon().unwrap();
    sh_until(node, &inside("notes", "echo started empty"), "started empty");
    sh(node, "shoal backup recover --force --trial");
    sh_until(node, &inside("notes", "cat /db/data/row"), "note");
    is_back(node);
}

#[test]
fn a_lost_host_path_comes_back_from_its_backup_as_the_status_advises() {
    let cluster = own_swarm(1);
    let [location, key] = repository(&cluster, "repository");
    let node = cluster.node(0);
    sh(node,
        "mkdir site; echo page >site/row
         shoal service create --name app -l shoal.backup=@yearly -l shoal.binds=keep --stop-signal KILL \\
             --update-monitor 1s --mount type=bind,src=$PWD/site,dst=/site shoal-web:1"
    );
    sh_until(node, "shoal volume where", "/site");
    sh(node, &format!("shoal backup enable --repository {location} --password-file {key}"));
    sh(node, "shoal backup run $PWD/site; shoal service scale -d app=0");
    sh_until(node, "shoal ps -aq | wc -l", "0");
    sh(node, "rm -r site; shoal volume rm $PWD/site");
    sh_until(node, "shoal volume ls --cluster | grep -c /site || true", "0");
    sh(node, "shoal service scale -d app=1");
    advised(node, "volume-unavailable", "service app").follow("shoal backup restore *", &[]);
    sh_until(node, "shoal service exec app cat /site/row", "page");
}
