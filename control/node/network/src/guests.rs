//! This node's guests: their records, their places on the networks, and their end.
//!
//! Their packets pass through the daemon. So no guest outlasts its invitation while no daemon could
//! end it.
use crate::{
    DataPlane, Endpoint, EndpointRequest, NetworkDefinition, NetworkDriver, NetworkRequest,
};
use anyhow::{Context as _, Result, ensure};
use ipnetwork::Ipv4Network;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use shoal_common::{Durability, JsonFile, JsonFileError, OnDamage, boxed, replace_file, tick};
use shoal_dns::NAME_SERVER;
use shoal_guests::{Gateway, Key, Place, Visit};
use shoal_model::{GUEST_PREFIX, GUEST_SUFFIX, Guest, GuestRequest, Timestamp, is_guest};
use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    net::Ipv4Addr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::sync::Notify;
use zeroize::Zeroizing;

/// Most guests of a node.
const MAX_GUESTS: usize = 250;
/// Time between two looks at the ends of invitations, and at guests that have no place.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time between two searches for leftover endpoints while there are no guests.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Files in the directory.
const KEY: &str = "guests.key";
const RECORDS: &str = "guests.json";

/// This node's guests.
pub struct Guests {
    plane: Arc<dyn DataPlane>,
    directory: PathBuf,
    port: u16,
    /// By name. Never held while a manager is asked, so that a guest is revoked at once.
    all: Mutex<BTreeMap<String, Record>>,
    /// Open while there are guests. Held while one is attached or detached.
    gateway: tokio::sync::Mutex<Option<Gateway>>,
    /// Wakes [`Guests::run`]. Notified while `gateway` is held, so that it waits for the new record.
    inviting: Notify,
}

#[derive(Serialize, Deserialize)]
struct Record {
    guest: Guest,
    network: NetworkDefinition,
    #[serde(skip)]
    visit: Option<Visit>,
}

impl Guests {
    /// Reads the records in a directory that only root can enter. [`Guests::run`] admits them.
    ///
    /// # Errors
    /// If the records cannot be read.
    pub fn open(
        plane: Arc<dyn DataPlane>,
        directory: PathBuf,
        port: u16,
    ) -> Result<Arc<Guests>, JsonFileError> {
        let on_damage = OnDamage::SetAside { consequence: "invite the guests again" };
        let records = JsonFile::new(directory.join(RECORDS), on_damage).read()?;
        let all = Mutex::new(records.unwrap_or_default());
        Ok(Arc::new(Guests {
            plane,
            directory,
            port,
            all,
            gateway: Default::default(),
            inviting: Notify::new(),
        }))
    }

    /// The guests, by name.
    pub fn list(&self) -> Vec<Guest> {
        let shown = |record: &Record| Guest {
            endpoint: record.visit.as_ref().and_then(Visit::endpoint),
            ..record.guest.clone()
        };
        self.all.lock().values().map(shown).collect()
    }

    /// Admits a new guest. Also returns this node's public key and port for it.
    ///
    /// # Errors
    /// If the request is not valid, the managers refuse it, or the port is taken.
    #[boxed]
    pub async fn invite(&self, request: GuestRequest) -> Result<(Guest, String, u16)> {
        let GuestRequest { network, name, public_key, duration } = request;
        let is_plain =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        ensure!(
            is_plain && (1..64).contains(&name.len()),
            "a guest's name has up to 63 letters, digits, - and _"
        );
        let found = self
            .plane
            .overlay(&network)
            .await
            .filter(|found| found.driver == NetworkDriver::Overlay);
        let network =
            found.with_context(|| format!("the swarm has no overlay network {network}"))?;
        let mut gateway = self.gateway.lock().await;
        self.inviting.notify_one();
        let others = self.list();
        ensure!(
            others.len() < MAX_GUESTS,
            "this node has {MAX_GUESTS} guests: create the invitation on another manager"
        );
        let is_taken =
            others.iter().any(|other| other.name == name || other.public_key == public_key);
        ensure!(!is_taken, "a guest has this name or key: revoke it, or choose another name");
        let mut id = hex::encode(Sha256::digest(&public_key));
        id.replace_range(id.len() - GUEST_SUFFIX.len().., GUEST_SUFFIX);
        let mut guest = Guest {
            id,
            name: name.clone(),
            network: network.name.clone(),
            address: network.subnet,
            name_server: network.gateway(),
            search_domain: Some(shoal_dns::search_domain(&network.name)),
            internal: network.internal,
            public_key,
            expires: (duration > 0).then(|| now().after(Duration::from_nanos(duration))),
            endpoint: None,
            error: None,
        };
        let (visit, address) = self.admit(&mut gateway, &guest, &network, None).await?;
        guest.address = address;
        let mut all = self.all.lock();
        all.insert(name.clone(), Record { guest: guest.clone(), network, visit: Some(visit) });
        self.save(&all).inspect_err(|_| drop(all.remove(&name)))?;
        Ok((guest, self.key()?.public().text().to_string(), self.port))
    }

    /// Ends a guest's tunnel at once, and then frees its address. Returns whether there was one.
    ///
    /// # Errors
    /// If its record stays on the disk, so that the next daemon would admit it again.
    #[boxed]
    pub async fn revoke(&self, name: &str) -> Result<bool> {
        let was_there = self.end(|guest| guest.name == name)?;
        self.settle().await;
        Ok(was_there)
    }

    /// Admits the recorded guests and ends those that have expired, or all once `has_left` says that
    /// the node is in no cluster. Never returns.
    pub async fn run(self: Arc<Self>, has_left: impl Fn() -> bool) {
        loop {
            self.run_until_empty(&has_left).await;
            tokio::select! {
                () = self.inviting.notified() => {}
                () = tick(IDLE_INTERVAL) => {}
            }
        }
    }

    /// Returns when there are no guests and their endpoints are removed.
    async fn run_until_empty(&self, has_left: &impl Fn() -> bool) {
        let expire = async {
            loop {
                if let Err(error) =
                    self.end(|guest| guest.expires.is_some_and(|end| end <= now()) || has_left())
                {
                    tracing::warn!("{error:#}");
                }
                tick(INTERVAL).await;
            }
        };
        let settle = async {
            loop {
                tick(INTERVAL).await;
                let was_empty = self.all.lock().is_empty();
                self.settle().await;
                if was_empty && self.all.lock().is_empty() {
                    break;
                }
            }
        };
        tokio::select! {
            () = expire => {}
            () = settle => {}
        }
    }

    fn end(&self, is_over: impl Fn(&Guest) -> bool) -> Result<bool> {
        let mut all = self.all.lock();
        let ended = all.extract_if(.., |_, record| is_over(&record.guest));
        match ended
            .inspect(|(name, _)| tracing::info!(name, "a guest's invitation has expired"))
            .count()
        {
            0 => Ok(false),
            _ => self.save(&all).map(|()| true),
        }
    }

    /// Makes places and tunnels agree with the records.
    async fn settle(&self) {
        let mut gateway = self.gateway.lock().await;
        let guests = self.list();
        for id in self.plane.attached() {
            if is_guest(&id) && guests.iter().all(|guest| guest.id != id) {
                self.plane.detach(&id).await;
            }
        }
        gateway.take_if(|_| guests.is_empty());
        for guest in guests {
            let waiting = self
                .all
                .lock()
                .get(&guest.name)
                .filter(|it| it.visit.is_none())
                .map(|it| it.network.clone());
            let Some(network) = waiting else { continue };
            let admitted =
                self.admit(&mut gateway, &guest, &network, Some(guest.address.ip())).await;
            if let Some(record) = self.all.lock().get_mut(&guest.name) {
                record.guest.error = admitted.as_ref().err().map(|error| format!("{error:#}"));
                record.visit = admitted.ok().map(|(visit, _)| visit);
            }
        }
    }

    async fn admit(
        &self,
        gateway: &mut Option<Gateway>,
        guest: &Guest,
        network: &NetworkDefinition,
        address: Option<Ipv4Addr>,
    ) -> Result<(Visit, Ipv4Network)> {
        let key = guest.public_key.parse()?;
        let gateway = match gateway {
            Some(gateway) => gateway,
            None => gateway.insert(Gateway::open(self.port, self.key()?).await?),
        };
        let Endpoint { netns, networks, .. } = match self.plane.endpoint(&guest.id) {
            Some(endpoint) => endpoint,
            None => self.plane.attach(attachment(guest, network, address)).await?,
        };
        let at = networks.first().context("the guest has no address")?;
        let address = Ipv4Network::new(at.v4, at.prefix)?;
        let place = Place { netns, address, gateway: guest.name_server, name_server: NAME_SERVER };
        Ok((gateway.admit(key, &place).await?, address))
    }

    /// This node's private key for guests, made for the first one.
    fn key(&self) -> Result<Key> {
        let path = self.directory.join(KEY);
        let key = match fs::read_to_string(&path).map(Zeroizing::new) {
            Err(error) if error.kind() == ErrorKind::NotFound => Key::random(),
            text => {
                return text?
                    .trim()
                    .parse()
                    .with_context(|| format!("{} is damaged", path.display()));
            }
        };
        replace_file(&path, key.text().as_bytes(), Durability::PowerCut)
            .context("cannot save the key for guests")?;
        Ok(key)
    }

    fn save(&self, all: &BTreeMap<String, Record>) -> Result<()> {
        let saved = replace_file(
            &self.directory.join(RECORDS),
            &serde_json::to_vec(all)?,
            Durability::PowerCut,
        );
        saved.context("cannot save the list of guests, so the next daemon has the earlier one")
    }
}

fn attachment(guest: &Guest, network: &NetworkDefinition, v4: Option<Ipv4Addr>) -> EndpointRequest {
    let network = NetworkRequest {
        network: network.clone(),
        v4,
        v6: None,
        link_local: Vec::new(),
        without_v6: true,
        aliases: Vec::new(),
        links: Vec::new(),
        mac: None,
        ifname: None,
        plugin: Default::default(),
    };
    EndpointRequest {
        container: guest.id.clone(),
        name: format!("{GUEST_PREFIX}{}", guest.name),
        mac: None,
        networks: vec![network],
        ports: Vec::new(),
        resolvers: Vec::new(),
        netns: None,
        clients: Default::default(),
    }
}

fn now() -> Timestamp {
    SystemTime::now().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_list_does_not_count_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        // A link to itself cannot be read, but could be replaced.
        std::os::unix::fs::symlink(RECORDS, dir.path().join(RECORDS)).unwrap();
        let plane = Arc::new(crate::testing::MemoryNetworks::default());
        assert!(Guests::open(plane, dir.path().to_owned(), 0).is_err());
    }
}
