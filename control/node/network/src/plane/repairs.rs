//! Sets up, repairs and removes the objects that Shoal owns on the host.
use super::{OVERLAY, Plane, children::usable, egress_firewall, firewall};
use crate::{
    state::{Flaw, Object, Outcome, is_own_link},
    tables::LocalEndpoint,
};
use anyhow::{Context as _, Result, bail};
use shoal_common::{boxed, repairs};
use shoal_lb::{HOST_VETH_MACS, Lb, Post, Role};
use shoal_links::{
    MtuChange, NetNs, RuleSet, VethSpec, set_egress_rule, set_firewall_rules,
    set_precedence_over_nat, turn_off_lro,
};
use shoal_model::{NodeHealth, UnrepairedObject};
use std::fs;
use tokio::task::block_in_place;

impl Plane {
    /// The objects that cannot be repaired.
    pub fn unrepaired(&self) -> Vec<UnrepairedObject> {
        self.core.read().unrepaired().take(NodeHealth::MAX_ENTRIES).collect()
    }

    /// Waits until a container's interface is beyond repair, and returns why.
    #[boxed]
    pub async fn interface_lost(&self, container: &str) -> String {
        let mut cut_off = self.core.cut_off();
        let all = cut_off.wait_for(|all| all.contains_key(container)).await;
        all.expect("the plane holds the sender")[container].clone()
    }

    pub(super) async fn restore(
        &self,
        object: &Object,
        flaw: Flaw,
        is_repair: bool,
    ) -> Result<Outcome> {
        tracing::debug!(%object, ?flaw, is_repair, "restoring an object");
        let outcome = self.try_to_restore(object).await;
        // One purpose for each kind keeps the record of errors small.
        let purpose = object.kind().name();
        match &outcome {
            Ok(_) if is_repair => {
                self.errors.clear(purpose);
                repairs::record(object.kind(), &object.to_string(), flaw.cause());
            }
            Err(error) if self.errors.is_new(purpose, &format!("{error:#}")) => {
                tracing::warn!("cannot set up {object}; trying again: {error:#}");
            }
            _ => {}
        }
        outcome
    }

    async fn try_to_restore(&self, object: &Object) -> Result<Outcome> {
        match object {
            Object::Pins => self.with_lb(Lb::restore_pins)?,
            Object::Loopback => self.links.open_loopback().await?,
            Object::HostVeth => drop(self.links.ensure_host_veth(HOST_VETH_MACS).await?),
            Object::NextHops => self.links.complete_host_veth(HOST_VETH_MACS).await?,
            Object::Gateway(gateway) => self.links.add_gateway(*gateway, HOST_VETH_MACS).await?,
            Object::DefaultRoutes => self.links.remove_default_routes(is_own_link).await?,
            Object::Rules(set) => set_rules(*set, true)?,
            Object::SocketPrograms => block_in_place(|| self.with_lb(Lb::attach_socket_programs))?,
            Object::Programs { post, .. } => self.attach_programs(post)?,
            Object::Overlay { settings, .. } => {
                self.links.set_up(OVERLAY, settings.mtu, settings.address.as_slice()).await?;
            }
            Object::ControlVeth => self.forget_control_veth(),
            Object::Veth { container } => return self.recreate_veth(container).await,
            Object::VethEnd { ifindex, mtu, .. } => {
                self.links.set_up_with_mtu(*ifindex, *mtu).await?
            }
            Object::Record { container } => self.write_record(container)?,
            Object::CheckResults => self.paths.save_checks(&self.core.read().checks)?,
        }
        Ok(Outcome::Done)
    }

    pub(super) async fn remove_object(&self, object: &Object) -> Result<()> {
        tracing::debug!(%object, "removing an object that is no longer needed");
        let removed = async {
            match object {
                Object::Gateway(gateway) => {
                    Ok(self.links.remove_gateway(*gateway, HOST_VETH_MACS).await?)
                }
                Object::Rules(set) => set_rules(*set, false),
                Object::Programs { post, .. } => {
                    block_in_place(|| self.with_lb(|lb| lb.detach_post(post)))
                }
                _ => bail!("it is only removed with the data plane"),
            }
        };
        removed.await.inspect_err(|error| {
            if self.errors.is_new("removal", &format!("{error:#}")) {
                tracing::warn!("cannot remove {object}; trying again: {error:#}");
            }
        })
    }

    fn attach_programs(&self, post: &Post) -> Result<()> {
        let ifname = &post.ifname;
        if post.role == Role::Uplink {
            match turn_off_lro(ifname) {
                Ok(false) => {}
                Ok(true) => tracing::info!(ifname, "turned large receive offload off"),
                Err(error) => {
                    tracing::warn!(ifname, %error, "cannot turn large receive offload off")
                }
            }
        }
        block_in_place(|| self.with_lb(|lb| lb.attach_post(post)))
    }

    fn attached(&self, container: &str) -> Result<LocalEndpoint> {
        let endpoint = self.core.read().local.get(container).cloned();
        endpoint.context("the container was detached meanwhile")
    }

    async fn recreate_veth(&self, container: &str) -> Result<Outcome> {
        let endpoint = self.attached(container)?;
        let of_single =
            || Some(usable(endpoint.container.as_ref()?.veth_attachments(&endpoint.networks)));
        let attachments = endpoint.attachments.clone().or_else(of_single);
        let attachments = attachments.context("an earlier version has not recorded its routes")?;
        let netns = NetNs::open(&endpoint.netns)?;
        // An earlier daemon may have ended before it recorded the new pair.
        self.links.detach_veth(&endpoint.host_ifname).await?;
        self.links.remove_renamed_veth(&endpoint.host_ifname, endpoint.ifindex).await?;
        let spec = VethSpec {
            netns: &netns,
            host_ifname: &endpoint.host_ifname,
            container_ifname: endpoint.veth_ifname(),
            container_mac: Some(endpoint.mac),
            attachments: &attachments,
            mtu: endpoint.mtu,
        };
        let veth = self.links.recreate_veth(&spec).await?;
        if let Err(error) = self.attached(container) {
            self.links.detach_veth(&endpoint.host_ifname).await?;
            return Err(error);
        }
        Ok(Outcome::VethCreated { ifindex: veth.ifindex })
    }

    pub(super) async fn set_mtu(&self, container: &str, mtu: u32) -> Result<()> {
        let endpoint = self.attached(container)?;
        let netns = NetNs::open(&endpoint.netns)?;
        let change = MtuChange { from: endpoint.mtu, to: mtu };
        Ok(self
            .links
            .set_veth_mtu(&netns, &endpoint.host_ifname, endpoint.veth_ifname(), change)
            .await?)
    }

    /// Writes the record of a container, unless it is detached. The lock keeps it attached meanwhile.
    pub(super) fn write_record(&self, container: &str) -> Result<()> {
        let state = self.core.read();
        state.local.get(container).map_or(Ok(()), |endpoint| self.record(container, endpoint))
    }

    /// Writes the files that were removed since the last inventory.
    pub(super) fn restore_files(&self) -> Result<()> {
        let recorded = self.recorded_containers()?;
        let attached = Vec::from_iter(self.core.read().local.keys().cloned());
        for container in attached.iter().filter(|container| !recorded.contains(*container)) {
            self.write_record(container)?;
        }
        let state = self.core.read();
        if state.checks.has_results() && !fs::exists(self.paths.check_results())? {
            self.paths.save_checks(&state.checks)?;
        }
        Ok(())
    }
}

fn set_rules(set: RuleSet, exists: bool) -> Result<()> {
    let tag = exists.then_some(firewall::TAG);
    Ok(match set {
        RuleSet::PublishedPorts => set_firewall_rules(tag),
        RuleSet::Precedence => set_precedence_over_nat(tag),
        RuleSet::Egress => set_egress_rule(exists.then_some(egress_firewall::RULE)),
    }?)
}
