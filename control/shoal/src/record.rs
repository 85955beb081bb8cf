//! A node's membership as saved on disk, without its certificate. It is written last when the node
//! joins, and removed first when it leaves.
use crate::addresses::{
    CONTROL_PORT, advertise, behind, data_path, in_other_family, interface, listen, listen_for,
    on_route_to,
};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};
use shoal_links::Links;
use shoal_model::ControlError;
use std::{
    fs,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// A membership.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Address at which it listens for other nodes. Missing in records of workers of earlier
    /// versions.
    pub(crate) listen: Option<SocketAddr>,
    /// Address at which other nodes reach this one. The port is the control port.
    pub(crate) advertise: SocketAddr,
    /// Address at which other nodes reach the overlay.
    pub(crate) data_path: IpAddr,
    /// UDP port that the overlay is bound to.
    pub(crate) data_path_port: u16,
    /// UDP port at which other nodes reach the overlay, if a router translates it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) public_port: Option<u16>,
    /// The host's own address, if a router translates `data_path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) local: Option<IpAddr>,
    /// Where the advertised address is from. `None`: it was given, and stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Origin>,
    /// Managers known when it joined. The agent has the present ones.
    pub(crate) managers: Vec<SocketAddr>,
    /// The DNS names by which it joined, as `NAME:PORT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) manager_names: Vec<String>,
}

/// Where a node has found the address that it advertises.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Origin {
    /// On its route to the managers.
    Route,
    /// On the interface with this name.
    Interface(String),
}

fn file(state_dir: &Path) -> PathBuf {
    state_dir.join("node.json")
}

impl Record {
    /// The record of a new member, without what only the managers know. If a node that joins
    /// `managers` is not told what to advertise, it takes its address on the route to them.
    pub(crate) async fn new(
        links: &Links,
        listen_addr: Option<String>,
        advertise_addr: Option<String>,
        data_path_addr: Option<String>,
        managers: &[SocketAddr],
    ) -> Result<Record, ControlError> {
        let listen = listen(links, &listen_addr.unwrap_or_default()).await?;
        let any = listen.ip().is_unspecified();
        let origin = match &advertise_addr {
            Some(text) => interface(text).map(Origin::Interface),
            None => Some(Origin::Route),
        };
        let on_route = || any.then(|| on_route_to(managers)).flatten().map(|own| own.to_string());
        let asked = advertise_addr.or_else(on_route).unwrap_or_default();
        let advertised = advertise(links, &asked, listen).await?;
        let (data_path, public_port) = match data_path_addr.filter(|a| !a.is_empty()) {
            Some(text) => data_path(links, &text, listen).await?,
            None => (advertised.ip(), None),
        };
        Ok(Record {
            listen: Some(listen_for(advertised.ip(), listen)),
            advertise: advertised,
            data_path,
            data_path_port: 0,
            public_port,
            local: behind(links, data_path, listen, managers).await?,
            origin: origin.filter(|_| any),
            managers: Vec::new(),
            manager_names: Vec::new(),
        })
    }

    /// Address at which it listens for other nodes.
    pub(crate) fn listen(&self) -> SocketAddr {
        let any = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), CONTROL_PORT);
        listen_for(self.advertise.ip(), self.listen.unwrap_or(any))
    }

    /// Address at which this node reaches its own manager. Few routers lead a host to its own public
    /// address.
    pub(crate) fn own_manager(&self) -> SocketAddr {
        let listen = self.listen();
        let ip = match listen.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            bound => bound,
        };
        SocketAddr::new(ip, listen.port())
    }

    /// The control port in the family that it does not advertise. `None` also if the operator has
    /// confined the control port or the overlay to one address.
    pub(crate) fn other_addr(&self) -> Option<SocketAddr> {
        let listen = self.listen();
        let advertised = self.advertise.ip();
        if !listen.ip().is_unspecified() || self.data_path != advertised || advertised.is_loopback()
        {
            return None;
        }
        Some(SocketAddr::new(in_other_family(advertised)?, listen.port()))
    }

    /// The host's own address that the overlay uses.
    pub(crate) fn local(&self) -> IpAddr {
        self.local.unwrap_or(self.data_path)
    }

    pub(crate) fn exists(state_dir: &Path) -> io::Result<bool> {
        file(state_dir).try_exists()
    }

    pub(crate) fn load(state_dir: &Path) -> Result<Option<Record>> {
        Ok(JsonFile::new(file(state_dir), OnDamage::Fail).read()?)
    }

    pub(crate) fn save(&self, state_dir: &Path) -> Result<()> {
        let path = file(state_dir);
        let json = serde_json::to_vec(self)?;
        replace_file(&path, &json, Durability::PowerCut)
            .with_context(|| format!("write {}", path.display()))
    }

    pub(crate) fn remove(state_dir: &Path) -> Result<()> {
        let path = file(state_dir);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                Err(e).with_context(|| format!("remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }
}
