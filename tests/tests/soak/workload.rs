//! The services of a run. Their files are in `tests/soak`.

use crate::{
    clients::{register, rows},
    disk,
    world::{NODES, PATIENCE, World, items, text, until},
};
use anyhow::Context as _;
use shoal_tests::{Outside, Postgres, WEB_IMAGE, wait_for, web_image};
use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
};

pub(crate) const DEPLOY_SHOP: &str = "stack deploy -d --resolve-image never -c soak/shop.yml shop";

pub(crate) const FLOATING: &str = "192.0.2.100";

/// What the operator has asked for.
#[derive(Clone)]
pub(crate) struct Wanted {
    pub(crate) managers: Vec<usize>,
    /// Of the service `shop_web`, like the next two.
    pub(crate) replicas: usize,
    pub(crate) release: u32,
    pub(crate) password: u32,
    pub(crate) has_extra: bool,
    pub(crate) has_address: bool,
    pub(crate) has_fetcher: bool,
    pub(crate) has_primary: bool,
    /// The rows of the database on a bind mount, once it is deployed.
    pub(crate) ledger_rows: Option<u32>,
}

impl Wanted {
    pub(crate) fn at_first() -> Self {
        Self {
            managers: vec![0, 1, 2],
            replicas: 3,
            release: 0,
            password: 0,
            has_extra: false,
            has_address: false,
            has_fetcher: false,
            has_primary: false,
            ledger_rows: None,
        }
    }

    /// Returns the number of tasks of each service.
    pub(crate) fn tasks(&self) -> BTreeMap<String, usize> {
        let all =
            [("db", 1), ("shop_web", self.replicas), ("shop_vault", 2), ("shop_caller", NODES)];
        let all = all.into_iter().chain(self.has_extra.then_some(("extra_app", 2)));
        let all = all.chain(self.has_fetcher.then_some(("fetcher", NODES)));
        let all =
            all.chain([("primary", 1), ("replica", 1)].into_iter().filter(|_| self.has_primary));
        let all = all.chain(self.ledger_rows.map(|_| ("ledger_db", 1)));
        all.map(|(service, count)| (service.to_owned(), count)).collect()
    }

    /// Returns the variables of the stack files.
    pub(crate) fn variables(
        &self,
        directory: &Path,
    ) -> anyhow::Result<[(&'static str, String); 5]> {
        Ok([
            ("FILES", fs::canonicalize("soak")?.display().to_string()),
            ("REPORTS", directory.join("reports").display().to_string()),
            ("PASSWORD", directory.join("password").display().to_string()),
            ("RELEASE", self.release.to_string()),
            ("REPLICAS", self.replicas.to_string()),
        ])
    }
}

/// Makes a swarm without services.
pub(crate) fn form(world: &World) -> anyhow::Result<()> {
    world.cluster().form_swarm(NODES)?;
    world.cluster().load_image(&web_image()?)?;
    world.shoal_at(0, "node promote node2 node3")?;
    for node in world.managers() {
        wait_for("a manager", PATIENCE, || world.get_at(node, "/nodes"))?;
    }
    world.shoal_at(0, "swarm update --task-history-limit 2").map(drop)
}

pub(crate) fn deploy(world: &World) -> anyhow::Result<()> {
    world.shoal_at(0, "http enable --ca own")?;
    fs::create_dir(world.file("reports"))?;
    fs::write(world.file("reports/lines"), "")?;
    fs::write(world.file("password"), "0")?;
    let postgres =
        PathBuf::from(env::var_os("SHOAL_POSTGRES").context("SHOAL_POSTGRES is not set")?);
    Postgres::new(&world.cluster(), &postgres)?
        .create("--update-order start-first --update-failure-action continue")?;
    world.shoal_at(0, DEPLOY_SHOP)?;
    register::create(world)?;
    rows::execute(world, "create table if not exists t (n bigint)")?;
    // The database is made without syncs.
    let home = world.home()?;
    rustix::fs::syncfs(disk::open(&world.node(home))?)?;
    Ok(())
}

/// Adds the floating address.
pub(crate) fn float(world: &World) -> anyhow::Result<()> {
    world.insist(&format!("address create {FLOATING}"))?;
    world.wanted.lock().has_address = true;
    Ok(())
}

/// Adds the service with a list of destinations. It has a resolver of
/// its own, since a host forgets its resolvers when it boots.
pub(crate) fn fetch(world: &World) -> anyhow::Result<()> {
    let (files, resolver) = (fs::canonicalize("soak")?, Outside::resolver());
    let create = format!(
        "service create -d --no-resolve-image --name fetcher --mode global --restart-delay 1s \
         --hostname {{{{.Node.Hostname}}}} --dns {resolver} \
         --label shoal.policy.allow-to=*.allowed.example:80,{resolver}:53 \
         --mount type=bind,src={},dst=/soak,readonly --mount type=bind,src={},dst=/reports \
         {WEB_IMAGE} sh /soak/fetcher.sh {}",
        files.display(),
        world.file("reports"),
        Outside::FORBIDDEN
    );
    world.unless(&create, || Ok(world.get("/services/fetcher").is_ok()))?;
    world.wanted.lock().has_fetcher = true;
    Ok(())
}

/// Adds a group with a readiness check and waiting connections.
/// No caller may reach its replica, and a round settles only when all nodes know its primary.
pub(crate) fn follow_primary(world: &World) -> anyhow::Result<()> {
    for role in ["primary", "replica"] {
        add_member(world, role)?;
    }
    world.wanted.lock().has_primary = true;
    Ok(fs::write(world.file("reports/has-primary"), "")?)
}

fn add_member(world: &World, role: &str) -> anyhow::Result<()> {
    let create = format!(
        "service create -d --no-resolve-image --name {role} --env ROLE={role} --restart-delay 1s \
         --network shop_default --label shoal.lb.group=writable --label shoal.lb.wait=10s \
         --label shoal.lb.check=http:80/primary --label shoal.lb.check.single=true \
         --update-failure-action continue --update-monitor 1s \
         --mount type=bind,src={},dst=/soak,readonly {WEB_IMAGE} sh /soak/primary.sh",
        fs::canonicalize("soak")?.display(),
    );
    world.unless(&create, || Ok(world.get(&format!("/services/{role}")).is_ok()))
}

pub(crate) fn remove_stack(world: &World, stack: &str) -> anyhow::Result<()> {
    let is_gone = || -> anyhow::Result<bool> {
        let networks = world.get("/networks")?;
        let services = world.get("/services")?;
        let of_stack = |object: &serde_json::Value| text(&object["Name"]).starts_with(stack);
        Ok(!items(&networks).iter().any(of_stack)
            && !items(&services).iter().any(|service| of_stack(&service["Spec"])))
    };
    world.unless(&format!("stack rm {stack}"), is_gone)?;
    until("the stack to go", is_gone)
}

/// Removes all that [`deploy`] and the actions have made.
pub(crate) fn remove(world: &World) -> anyhow::Result<()> {
    crate::actions::trust::set(world, "")?;
    world.command(&format!("address rm {FLOATING}"))?;
    world.command("service rm db fetcher primary replica")?;
    world.command("config rm register")?;
    crate::ledger::remove(world)?;
    remove_stack(world, "extra")?;
    remove_stack(world, "shop")?;
    forget_reports(world)?;
    // A proxy is a task too, whose measurements stay while it runs.
    world.command("http disable")?;
    (0..NODES).try_for_each(|node| remove_volumes(world, node, "rows"))
}

/// One node remembers the path with which it has kept the second stack's replicas. The others refuse
/// the command until that node has forgotten it.
fn forget_reports(world: &World) -> anyhow::Result<()> {
    let forget = format!("volume rm --force {}", world.file("reports"));
    wait_for("the nodes to forget a path", PATIENCE, || {
        let results = Vec::from_iter((0..NODES).map(|node| world.shoal_at(node, &forget)));
        results.into_iter().try_for_each(|result| result.map(drop))
    })
}

pub(crate) fn remove_volumes(world: &World, node: usize, prefix: &str) -> anyhow::Result<()> {
    wait_for("the removal of volumes", PATIENCE, || {
        for volume in items(&world.get_at(node, "/volumes")?["Volumes"]) {
            let volume = text(&volume["Name"]);
            if volume.starts_with(prefix) {
                world.shoal_at(node, &format!("volume rm {volume}"))?;
            }
        }
        Ok(())
    })
}
