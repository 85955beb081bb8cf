//! What a node does for one address, each second.
use super::{Holder, command::Calls};
use shoal_common::{chain, spawn_blocking};
use shoal_decisions::floating::{Conduct, ConflictCheck, ORDERS_LIFE, Request, Round, conduct};
use shoal_links::{AddressLifetime, AddressWatch, Heard, Lan, Links};
use shoal_model::floating::{Fitness, Floating, Mac};
use std::{
    error::Error,
    net::IpAddr,
    time::{Duration, Instant},
};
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
    defence: Defence,
    calls: Calls,
    /// Each address has its own socket, since the kernel refuses a second list on one that is busy.
    links: Option<Links>,
}

/// The state of an address that this node is told to hold on a LAN.
#[derive(Default)]
struct Defence {
    /// Rounds since neighbours may have learnt of another holder.
    rounds: u32,
    began: Option<Instant>,
    check: ConflictCheck,
    watch: Option<AddressWatch>,
}

impl Defence {
    /// Returns the interface of another host that uses the address.
    async fn rival(&mut self, round: Round<'_>, lan: Lan) -> Result<Option<Mac>, Failure> {
        let mut watch = match self.watch.take() {
            Some(watch) => watch.follow(lan)?,
            None => lan.watch(round.floating.address)?,
        };
        for heard in watch.drain()? {
            match heard {
                Heard::Claim(mac) => self.check.handle_claim(round, mac),
                // A former holder probes before it gives way, and neighbours may still send to it.
                Heard::Query(mac) if round.floating.macs.contains(&mac) => self.rounds = 0,
                Heard::Query(_) => {}
            }
        }
        let request = self.check.poll_request(round);
        let sending = spawn_blocking(move || {
            let response = match request {
                Some(Request::Probe) => watch.probe(),
                Some(Request::Lookup) => watch.look_up().map(|()| None),
                None => Ok(None),
            };
            response.map(|response| (watch, response))
        });
        let (watch, response) = sending.await??;
        self.watch = Some(watch);
        Ok(self.check.handle_response(round, response))
    }
}

impl Address {
    pub(crate) async fn tend(&mut self, holder: &Holder, one: &Floating, is_ours: bool) -> Fitness {
        if !is_ours || one.cloud {
            self.defence = Defence::default();
        }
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
        let address = one.address;
        let now = self.defence.began.get_or_insert_with(Instant::now).elapsed();
        let round = Round { floating: one, now, age: holder.age(), holds };
        let rival = self.defence.rival(round, lan.clone()).await?;
        let stranger = rival.filter(|mac| !one.macs.contains(mac)).map(Fitness::Taken);
        match conduct(one, holds, round.age, rival) {
            Conduct::GiveWay => {
                self.links()?.drop_floating(address).await?;
                return Ok(stranger.unwrap_or(Fitness::Ready(lan.mac)));
            }
            Conduct::Announce => self.defence.rounds = 0,
            Conduct::Hold => {}
        }
        if self.defence.check.must_wait(round) {
            return Ok(Fitness::Ready(lan.mac));
        }
        if !holds {
            self.take(holder, address, &lan).await?;
        }
        self.defence.rounds = self.defence.rounds.wrapping_add(1);
        if stranger.is_some() {
            self.defence.rounds = 0;
        } else if self.defence.rounds <= ANNOUNCEMENTS
            || self.defence.rounds.is_multiple_of(REMINDER)
        {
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
