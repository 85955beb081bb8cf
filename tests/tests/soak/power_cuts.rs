//! Power cuts right after a command, which a random run meets too seldom.

use crate::disk;
use shoal_tests::{Cluster, WEB_IMAGE, web_image};

#[test]
fn what_was_removed_stays_removed() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder().without_daemons().start()?;
    disk::create(cluster.node(0))?;
    cluster.node(0).start_daemon()?;
    cluster.load_image(&web_image()?)?;
    let shoal = |cluster: &Cluster, line: &str| {
        cluster.node(0).shoal(&Vec::from_iter(line.split(' ')))?.ok()
    };
    let create = format!("create --name gone --network none {WEB_IMAGE}");
    let init = format!("swarm init --advertise-addr {}", cluster.node(0).addr());
    let mut returned = Vec::new();
    // Each gets a cut of its own, since on ext4 a sync of one would save the others, too.
    for (make, remove, list) in [
        ("volume create gone", "volume rm gone", "volume ls -q"),
        (create.as_str(), "rm gone", "ps -aq"),
        (init.as_str(), "swarm leave --force", "info --format {{.Swarm.LocalNodeState}}"),
    ] {
        let before = shoal(&cluster, list)?;
        shoal(&cluster, make)?;
        assert_ne!(shoal(&cluster, list)?, before);
        rustix::fs::syncfs(disk::open(cluster.node(0))?)?;
        shoal(&cluster, remove)?;
        cluster.node(0).power_off()?;
        disk::lose_power(cluster.node(0))?;
        cluster.boot(&[0])?;
        disk::mount(cluster.node(0))?;
        cluster.node(0).start_daemon()?;
        returned.extend((shoal(&cluster, list)? != before).then_some(remove));
    }
    assert!(returned.is_empty(), "the power cut has undone {returned:?}");
    Ok(())
}
