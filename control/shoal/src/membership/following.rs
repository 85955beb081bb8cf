//! Follows the host's address when it changes, as with another DHCP lease.
//!
//! A worker that was given no address advertises the new one. A manager does not: the others know it
//! by its address. A node behind a router goes on advertising the router's. In each case the agent is
//! started again, which does not disturb containers and traffic.
//!
//! One tokio task, which ends with the [`Membership`].

use super::{JoinTask, Member, Membership};
use crate::{
    addresses::{advertise, source_for},
    record::{Origin, Record},
};
use shoal_agent::Farewell;
use shoal_common::tick;
use shoal_model::Role;
use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Weak,
    time::Duration,
};

/// Time between two looks at the host's address. A silent node is down after three seconds.
const INTERVAL: Duration = Duration::from_millis(500);

/// Intervals between two looks at its address in the other family, which few connections depend on.
const OTHER_FAMILY_INTERVALS: u64 = 10;

pub(super) async fn run(membership: Weak<Membership>) {
    for round in 1_u64.. {
        tick(INTERVAL).await;
        let Some(membership) = membership.upgrade() else { return };
        membership.follow_address().await;
        if round.is_multiple_of(OTHER_FAMILY_INTERVALS)
            && let Some(member) = membership.member()
        {
            member.agent.set_other_addr(member.record.other_addr());
        }
    }
}

impl Membership {
    async fn follow_address(&self) {
        let _changing = self.changing.lock().await;
        // A join waits for the session of the present agent.
        let joins = self.join_task.lock().as_ref().and_then(JoinTask::info).is_some();
        let Some(member) = self.member().filter(|_| !joins) else { return };
        let Some(record) = self.moved(&member).await else { return };
        tracing::info!(
            advertised = %record.advertise, own = %record.local(), before = %member.record.local(),
            "this host's address has changed"
        );
        if let Err(error) = record.save(&self.host.state_dir) {
            // The next daemon finds the address in the same way.
            tracing::warn!("cannot save the node's new address: {error:#}");
        }
        member.stop_role_task().await;
        member.agent.shutdown(Farewell::DaemonEnds).await;
        let certificate = member.certificate.borrow().as_ref().clone();
        let manager = (member.manager(), member.start_error());
        if let Err(error) = self.start(record, certificate, manager, member.unlock_key()).await {
            self.member.write().take();
            self.suspend(&error).await;
        }
    }

    /// The member's record with the host's present address, if that is another one.
    async fn moved(&self, member: &Member) -> Option<Record> {
        let record = &member.record;
        // A node that is bound to one address cannot use another.
        if !record.listen().ip().is_unspecified() {
            return None;
        }
        let on_route = |present: IpAddr| {
            let known = member.agent.managers().into_iter().map(|(_, addr)| addr);
            let managers = known.chain(record.managers.iter().copied());
            let managers = managers.filter(|manager| manager.is_ipv4() == present.is_ipv4());
            replacement(present, managers.filter_map(|manager| source_for(&manager)))
        };
        let present = record.advertise.ip();
        let is_worker = member.certificate.borrow().identity().role == Role::Worker;
        let advertised = match record.origin.as_ref().filter(|_| is_worker) {
            Some(Origin::Route) => on_route(present),
            // Binding costs less than listing the interfaces, of which each container has one.
            Some(Origin::Interface(name)) if UdpSocket::bind((present, 0)).is_err() => {
                let found = advertise(&self.host.links, name, record.listen()).await.ok();
                let found = found.map(|addr| addr.ip());
                replacement(present, found.filter(|ip| ip.is_ipv4() == present.is_ipv4()))
            }
            _ => None,
        };
        let mut moved = record.clone();
        if let Some(advertised) = advertised {
            moved.advertise = SocketAddr::new(advertised, record.advertise.port());
            if record.data_path == present {
                moved.data_path = advertised;
            }
        }
        moved.local = record.local.map(|local| on_route(local).unwrap_or(local));
        (moved != *record).then_some(moved)
    }
}

/// The first of the usable addresses, unless the present one is among them.
fn replacement(present: IpAddr, usable: impl IntoIterator<Item = IpAddr>) -> Option<IpAddr> {
    let mut first = None;
    for address in usable.into_iter().filter(|address| !address.is_loopback()) {
        if address == present {
            return None;
        }
        first = first.or(Some(address));
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_kept_while_it_leads_to_any_manager_or_nothing_does() {
        let [present, new, loopback] =
            [[192, 0, 2, 1], [192, 0, 2, 2], [127, 0, 0, 1]].map(IpAddr::from);
        assert_eq!(replacement(present, [new, present]), None);
        assert_eq!(replacement(present, [loopback]), None);
        assert_eq!(replacement(present, [loopback, new]), Some(new));
    }
}
