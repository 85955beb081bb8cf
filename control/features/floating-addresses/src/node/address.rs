//! What a node does for one address, each second.
use super::{Holder, command::Calls};
use shoal_common::{chain, spawn_blocking};
use shoal_decisions::floating::{Conduct, ORDERS_LIFE, conduct};
use shoal_links::{AddressLifetime, Lan, Links};
use shoal_model::floating::{Fitness, Floating};
use std::{error::Error, net::IpAddr, time::Duration};
use tokio::time::timeout;

/// A new holder announces itself this many times, since one packet may be lost, and then once in
/// this many rounds, for a neighbour that has missed them all.
const ANNOUNCEMENTS: u32 = 5;
const REMINDER: u32 = 30;
/// How long a new holder waits for its load balancer. Its other addresses are not renewed meanwhile.
const PLANE_TIMEOUT: Duration = Duration::from_millis(1_500);

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

#[derive(Default)]
pub(crate) struct Address {
    /// Rounds since neighbours may have learnt of another holder.
    rounds: u32,
    calls: Calls,
    /// Each address has its own socket, since the kernel refuses a second list on one that is busy.
    links: Option<Links>,
}

impl Address {
    pub(crate) async fn tend(&mut self, holder: &Holder, one: &Floating, is_ours: bool) -> Fitness {
        self.try_tend(holder, one, is_ours)
            .await
            .unwrap_or_else(|error| Fitness::Unfit(chain(&*error)))
    }

    fn links(&mut self) -> Result<Links, Failure> {
        let links = self.links.take().map_or_else(Links::new, Ok)?;
        Ok(self.links.insert(links).clone())
    }

    async fn try_tend(
        &mut self,
        holder: &Holder,
        one: &Floating,
        is_ours: bool,
    ) -> Result<Fitness, Failure> {
        let (links, address) = (self.links()?, one.address);
        let floats = links.floats(address).await?;
        // Amazon Linux configures each address that the cloud routes to it, and keeps it for a while
        // after it has moved. That entry belongs to the host, so it is neither renewed nor removed.
        if floats == Some(false) && !one.cloud {
            return Err("it has this address in its own configuration".into());
        }
        let Some(lan) = links.lan_of(address, one.cloud).await? else {
            links.drop_floating(address).await?;
            return Err("it has no Ethernet link that is up in that subnet".into());
        };
        if is_ours && floats == Some(true) {
            links.hold_floating(&lan, address, AddressLifetime::Short).await?;
        }
        if !one.cloud && is_ours {
            return self.defend(holder, one, lan, floats.is_some()).await;
        }
        if one.cloud {
            let program = holder.command.as_ref().ok_or("its daemon has no address-command")?;
            if is_ours && floats.is_none() {
                self.take(holder, address, &lan).await?;
            }
            // A call without the leader's word might take the address from its next holder.
            if self.calls.tend(program, address, is_ours && holder.age() < ORDERS_LIFE)? {
                return Ok(Fitness::Holds);
            }
        }
        Ok(Fitness::Ready(lan.mac))
    }

    async fn defend(
        &mut self,
        holder: &Holder,
        one: &Floating,
        lan: Lan,
        holds: bool,
    ) -> Result<Fitness, Failure> {
        let (address, asked) = (one.address, lan.clone());
        let rival = spawn_blocking(move || asked.probe(address)).await??;
        let stranger = rival.filter(|mac| !one.macs.contains(mac)).map(Fitness::Taken);
        match conduct(one, holds, holder.age(), rival) {
            Conduct::GiveWay => {
                self.links()?.drop_floating(address).await?;
                return Ok(stranger.unwrap_or(Fitness::Ready(lan.mac)));
            }
            Conduct::Announce => self.rounds = 0,
            Conduct::Hold => {}
        }
        if !holds {
            self.take(holder, address, &lan).await?;
        }
        self.rounds = self.rounds.wrapping_add(1);
        if stranger.is_some() {
            self.rounds = 0;
        } else if self.rounds <= ANNOUNCEMENTS || self.rounds.is_multiple_of(REMINDER) {
            spawn_blocking(move || lan.announce(address)).await??;
        }
        Ok(stranger.unwrap_or(Fitness::Holds))
    }

    /// The load balancer learns the address before the kernel, which would reset connections to it.
    async fn take(&mut self, holder: &Holder, address: IpAddr, lan: &Lan) -> Result<(), Failure> {
        tracing::info!(%address, "this node takes a floating address");
        let arriving = holder.plane.get().and_then(|plane| plane.expect_address(address));
        if let Some(arriving) = &arriving
            && !matches!(timeout(PLANE_TIMEOUT, arriving.served()).await, Ok(Ok(())))
        {
            tracing::warn!(%address, "the load balancer is not ready for a floating address yet");
        }
        Ok(self.links()?.hold_floating(lan, address, AddressLifetime::Short).await?)
    }
}
