//! What this node has got from plugins and must give back: an account for each network and each
//! endpoint, in a file of its own. The files outlast a restart of the host, as a plugin's state may.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::error::NetworkError;
use crate::networks::NetworkDefinition;

/// Maximum number of accounts. At the bound new networks and endpoints are refused.
const MAX_ACCOUNTS: usize = 20_000;

/// What a network or an endpoint has got from plugins.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Account {
    /// Id of the network.
    pub(super) network: String,
    /// Of an endpoint: id of the task or single container.
    pub(super) container: Option<String>,
    /// Of a network: its definition, with what the plugins have chosen.
    pub(super) definition: Option<NetworkDefinition>,
    /// Of a network: whether its IPAM plugin needs the MAC addresses of containers.
    pub(super) requires_mac: bool,
    /// Whether it is complete and in use. The debts of all others are to be paid.
    pub(super) is_kept: bool,
    /// In the order in which they are paid.
    pub(super) debts: Vec<Debt>,
    /// Of a network: whether this daemon has made the handshake with its plugins.
    #[serde(skip)]
    pub(super) is_greeted: bool,
    /// Whether the log says that a plugin does not answer.
    #[serde(skip)]
    pub(super) is_reported: bool,
}

/// Something that is to be given back to a plugin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Debt {
    pub(super) plugin: String,
    pub(super) owed: Owed,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Owed {
    /// By `RevokeExternalConnectivity`.
    Connectivity,
    /// By `Leave`.
    Join,
    /// By moving an interface from a container's namespace to the host's.
    Link { netns: PathBuf, ifname: String, host_ifname: String },
    /// By `DeleteEndpoint`.
    Endpoint,
    /// By `ReleaseAddress`. It was requested with these options.
    Address { pool: String, address: IpAddr, options: Value },
    /// By `ReleasePool`. This request asks for it again.
    Pool { id: String, v6: bool, request: Value },
    /// By `DeleteNetwork`.
    Network,
}

impl Owed {
    /// Its place in Docker's order of the calls.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Owed::Connectivity => 0,
            Owed::Join => 1,
            Owed::Link { .. } => 2,
            Owed::Endpoint => 3,
            Owed::Address { address: IpAddr::V4(_), .. } => 4,
            Owed::Pool { v6: false, .. } => 5,
            Owed::Address { address: IpAddr::V6(_), .. } => 6,
            Owed::Pool { v6: true, .. } => 7,
            Owed::Network => 8,
        }
    }

    pub(super) fn is_link(&self) -> bool {
        matches!(self, Owed::Link { .. })
    }
}

impl Debt {
    pub(super) fn new(plugin: &str, owed: Owed) -> Debt {
        Debt { plugin: plugin.to_owned(), owed }
    }

    /// Whether both are for the same pool, or for the same address of it.
    fn is_for_same(&self, other: &Debt) -> bool {
        self.plugin == other.plugin
            && match (&self.owed, &other.owed) {
                (Owed::Pool { id, .. }, Owed::Pool { id: same, .. }) => id == same,
                (
                    Owed::Address { pool, address, .. },
                    Owed::Address { pool: p, address: a, .. },
                ) => (pool, address) == (p, a),
                _ => false,
            }
    }
}

/// The accounts, by the id of the network or endpoint.
pub(super) struct Ledger {
    directory: PathBuf,
    accounts: Mutex<BTreeMap<String, Account>>,
    /// Held while a file is written, so that an older content does not replace a newer one.
    writing: Mutex<()>,
    /// Ids of the accounts for which there is a [`Turn`].
    busy: Arc<watch::Sender<BTreeSet<String>>>,
}

/// The right to call plugins for an account. Others wait until it is dropped.
pub(crate) struct Turn {
    pub(super) id: String,
    busy: Arc<watch::Sender<BTreeSet<String>>>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.busy.send_if_modified(|busy| busy.remove(&self.id));
    }
}

impl Ledger {
    /// Reads the files, and lets `revise` change each account. One that cannot be read stays as it
    /// is, and the log names it.
    pub(super) fn open(directory: PathBuf, revise: impl Fn(&mut Account)) -> Ledger {
        let mut accounts = BTreeMap::new();
        for path in fs::read_dir(&directory).into_iter().flatten().flatten().map(|e| e.path()) {
            let name = path.file_name().and_then(|name| name.to_str());
            let Some(id) = name.and_then(|name| name.strip_suffix(".json")) else { continue };
            match read(&path) {
                Ok(mut account) => {
                    revise(&mut account);
                    accounts.insert(id.to_owned(), account);
                }
                Err(error) => tracing::error!(
                    %error, path = %path.display(),
                    "cannot read what a network or endpoint has got from its plugins"
                ),
            }
        }
        let (accounts, writing) = (Mutex::new(accounts), Mutex::default());
        Ledger { directory, accounts, writing, busy: Arc::default() }
    }

    pub(super) fn get(&self, id: &str) -> Option<Account> {
        self.accounts.lock().get(id).cloned()
    }

    /// Ids of the accounts that fit.
    pub(super) fn select(&self, fits: impl Fn(&Account) -> bool) -> Vec<String> {
        let accounts = self.accounts.lock();
        accounts.iter().filter(|(_, account)| fits(account)).map(|(id, _)| id.clone()).collect()
    }

    /// Adds an account. Its file is written with the first change.
    pub(super) fn add(&self, turn: &Turn, account: Account) -> Result<(), NetworkError> {
        let mut accounts = self.accounts.lock();
        if accounts.len() >= MAX_ACCOUNTS {
            let text = format!("plugins have {MAX_ACCOUNTS} networks and endpoints of this node");
            return Err(NetworkError::Conflict(text));
        }
        accounts.insert(turn.id.clone(), account);
        Ok(())
    }

    /// Changes an account in memory only. Returns `None` if there is no such account.
    pub(super) fn note<T>(&self, id: &str, change: impl FnOnce(&mut Account) -> T) -> Option<T> {
        self.accounts.lock().get_mut(id).map(change)
    }

    /// Changes an account and its file. After an error the change is in memory all the same.
    pub(super) fn change(
        &self,
        id: &str,
        change: impl FnOnce(&mut Account),
    ) -> Result<(), NetworkError> {
        self.note(id, change);
        let path = self.directory.join(format!("{id}.json"));
        let written = block_in_place(|| {
            let _writing = self.writing.lock();
            match self.get(id) {
                Some(account) => make_directory(&self.directory).and_then(|()| {
                    replace_file(&path, &serde_json::to_vec(&account)?, Durability::PowerCut)
                }),
                None if path.exists() => fs::remove_file(&path),
                None => Ok(()),
            }
        });
        written.map_err(|error| {
            NetworkError::Internal(format!("cannot write {}: {error}", path.display()))
        })
    }

    /// Adds a debt, unless the account has it.
    pub(super) fn owe(&self, id: &str, debt: Debt) -> Result<(), NetworkError> {
        self.change(id, |account| {
            if !account.debts.contains(&debt) {
                account.debts.push(debt);
                account.debts.sort_by_key(|debt| debt.owed.rank());
            }
        })
    }

    /// Removes a debt. If the file keeps it, the next daemon pays it once more.
    pub(super) fn strike(&self, id: &str, debt: &Debt) {
        warn_of(self.change(id, |account| account.debts.retain(|other| other != debt)));
    }

    /// Removes a debt for a pool or an address that another account has, too. A plugin that has lost
    /// its state, or whose answer was lost, has then given it away again. Returns whether that is so.
    pub(super) fn pass_on(&self, id: &str, debt: &Debt) -> bool {
        let mut accounts = self.accounts.lock();
        let others = accounts.iter().filter(|(other, _)| *other != id);
        let is_shared = others.flat_map(|(_, it)| &it.debts).any(|other| other.is_for_same(debt));
        if let Some(account) = accounts.get_mut(id).filter(|_| is_shared) {
            account.debts.retain(|other| other != debt);
        }
        is_shared
    }

    /// Removes an account and its file.
    pub(super) fn close(&self, turn: &Turn) {
        self.accounts.lock().remove(&turn.id);
        warn_of(self.change(&turn.id, |_| {}));
    }

    /// The turn for an account, unless somebody has it.
    pub(super) fn try_turn(&self, id: &str) -> Option<Turn> {
        let is_free = self.busy.send_if_modified(|busy| busy.insert(id.to_owned()));
        is_free.then(|| Turn { id: id.to_owned(), busy: Arc::clone(&self.busy) })
    }

    /// Waits for the turn. Each one ends within the time limits of its calls.
    pub(super) async fn turn(&self, id: &str) -> Turn {
        let mut changes = self.busy.subscribe();
        loop {
            if let Some(turn) = self.try_turn(id) {
                return turn;
            }
            // Cannot fail: `self` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

/// Creates the directory if there is none, so that it outlasts a power cut.
fn make_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    fs::File::open(directory.join(".."))?.sync_all()
}

fn read(path: &Path) -> io::Result<Account> {
    JsonFile::new(path, OnDamage::Fail).read()?.ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn warn_of(written: Result<(), NetworkError>) {
    if let Err(error) = written {
        tracing::warn!(%error, "the next daemon repeats a call to a plugin");
    }
}
