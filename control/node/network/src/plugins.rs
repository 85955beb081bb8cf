//! Network and IPAM drivers outside this process, by Docker's protocol.
//!
//! Whatever a plugin gives to a network or an endpoint is a debt in its account. An account that is
//! not kept is settled: at once by whoever has given it up, and else by [`NetworkPlugins::run`]. So
//! a failed or cancelled operation, a killed daemon and a restart of the host all end the same way.
//! No lock but an account's own turn is held during a call, so a plugin may call the daemon.

mod answers;
mod client;
mod endpoints;
mod ledger;
mod networks;
mod requests;
pub(crate) mod settings;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_common::{boxed, chain, tick};
use shoal_links::{Links, NetNs};
use shoal_volumes::PluginDirectories;

use self::answers::Done;
use self::client::{Failure, PluginError};
pub(crate) use self::ledger::Turn;
use self::ledger::{Account, Debt, Ledger, Owed};
use crate::error::NetworkError;

/// Name of the ledger in the daemon's directory.
const DIRECTORY: &str = "network-plugins";
/// Time limit of a call (Docker's).
const CALL_LIMIT: Duration = Duration::from_secs(30);
/// Time limit of a call that gives something back. It is repeated, so that no client has to wait long.
const RETURN_LIMIT: Duration = Duration::from_secs(10);
/// Pause between two attempts to settle accounts.
const SETTLE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of accounts that are settled at the same time.
const PARALLEL: usize = 8;

/// The network and IPAM plugins of a node, and what it has got from them.
pub struct NetworkPlugins {
    directories: PluginDirectories,
    ledger: Ledger,
    call_limit: Duration,
    return_limit: Duration,
}

impl NetworkPlugins {
    /// Reads the accounts. `is_attached` tells by their ids whether a container is on a network.
    pub(crate) fn open(
        data_root: &Path,
        directories: PluginDirectories,
        is_attached: impl Fn(&str, &str) -> bool,
    ) -> NetworkPlugins {
        let ledger = Ledger::open(data_root.join(DIRECTORY), |account| {
            if let Some(container) = &account.container {
                account.is_kept = is_attached(container, &account.network);
            }
            // The container's next namespace has the same path, and other interfaces.
            account.debts.retain(|debt| match &debt.owed {
                Owed::Link { netns, .. } => NetNs::open(netns).is_ok(),
                _ => true,
            });
        });
        NetworkPlugins { directories, ledger, call_limit: CALL_LIMIT, return_limit: RETURN_LIMIT }
    }

    /// Whether there is a socket or a file for a plugin of this name.
    pub fn has(&self, plugin: &str) -> bool {
        self.directories.has(plugin)
    }

    /// Gives back what is not in use any more, as soon as its plugin answers. Never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        loop {
            self.sweep().await;
            tick(SETTLE_INTERVAL).await;
        }
    }

    async fn sweep(&self) {
        let unused = self.ledger.select(|account| account.container.is_some() && !account.is_kept);
        // First what needs no plugin: a container may soon need the name of such an interface.
        for id in &unused {
            if let Some(_turn) = self.unused_turn(id) {
                self.return_link(id).await;
            }
        }
        let networks = self.ledger.select(|account| account.container.is_none());
        let greet = |id: String| async move {
            let Some(turn) = self.ledger.try_turn(&id) else { return };
            if let Err(error) = self.greet_again(&turn).await {
                self.report(&id, &error);
            }
        };
        stream::iter(networks.clone()).for_each_concurrent(PARALLEL, greet).await;
        let settle = |id: String| async move {
            if let Some(turn) = self.unused_turn(&id) {
                self.settle_or_report(&turn).await;
            }
        };
        stream::iter(unused).for_each_concurrent(PARALLEL, settle).await;
        let close = |id: String| async move {
            if self.is_unused_network(&id)
                && let Some(turn) = self.ledger.try_turn(&id)
            {
                self.close_network(turn).await;
            }
        };
        stream::iter(networks).for_each_concurrent(PARALLEL, close).await;
    }

    /// The turn for an account that is not kept, unless somebody has it.
    fn unused_turn(&self, id: &str) -> Option<Turn> {
        let turn = self.ledger.try_turn(id)?;
        (self.ledger.note(id, |account| account.is_kept) == Some(false)).then_some(turn)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        plugin: &str,
        method: &str,
        request: &Value,
    ) -> Result<T, PluginError> {
        client::call(&self.directories, (plugin, method), request, self.call_limit).await
    }

    /// Makes a call that incurs a debt. That is on disk first, as the answer may never be read.
    async fn borrow<T: DeserializeOwned>(
        &self,
        id: &str,
        debt: Debt,
        method: &str,
        request: &Value,
    ) -> Result<Result<T, PluginError>, NetworkError> {
        self.ledger.owe(id, debt.clone())?;
        let answer = self.call(&debt.plugin, method, request).await;
        if answer.as_ref().is_err_and(PluginError::had_no_effect) {
            self.ledger.strike(id, &debt);
        }
        Ok(answer)
    }

    /// Pays all debts of an account, and closes it.
    async fn settle(&self, turn: &Turn) -> Result<(), PluginError> {
        self.ledger.note(&turn.id, |account| account.is_kept = false);
        let paid = self.pay(&turn.id, &Owed::Network).await;
        match paid {
            Ok(()) => self.ledger.close(turn),
            // A container does not keep an interface because its plugin is gone.
            Err(_) => self.return_link(&turn.id).await,
        }
        paid
    }

    async fn settle_or_report(&self, turn: &Turn) {
        if let Err(error) = self.settle(turn).await {
            self.report(&turn.id, &error);
        }
    }

    /// Logs the first failure for an account.
    fn report(&self, id: &str, error: &dyn std::fmt::Display) {
        let mark = |account: &mut Account| std::mem::replace(&mut account.is_reported, true);
        if self.ledger.note(id, mark) == Some(false) {
            tracing::warn!(id, %error, "a plugin of a network does not respond; trying again");
        }
    }

    /// Pays the debts of an account in their order, up to those of the kind of `last`. Stops at one
    /// whose plugin does not answer: an address must not be free while an endpoint may have it.
    async fn pay(&self, id: &str, last: &Owed) -> Result<(), PluginError> {
        let Some(Account { network, debts, .. }) = self.ledger.get(id) else { return Ok(()) };
        for debt in debts.iter().filter(|debt| debt.owed.rank() <= last.rank()) {
            let endpoint = requests::of_endpoint(&network, id);
            let (method, request) = match &debt.owed {
                Owed::Connectivity => ("NetworkDriver.RevokeExternalConnectivity", endpoint),
                Owed::Join => ("NetworkDriver.Leave", endpoint),
                Owed::Link { .. } => {
                    self.return_link(id).await;
                    continue;
                }
                Owed::Endpoint => ("NetworkDriver.DeleteEndpoint", endpoint),
                _ if self.ledger.pass_on(id, debt) => continue,
                Owed::Address { pool, address, .. } => {
                    ("IpamDriver.ReleaseAddress", json!({ "PoolID": pool, "Address": address }))
                }
                Owed::Pool { id, .. } => ("IpamDriver.ReleasePool", json!({ "PoolID": id })),
                Owed::Network => ("NetworkDriver.DeleteNetwork", json!({ "NetworkID": network })),
            };
            let to = (debt.plugin.as_str(), method);
            match client::call::<Done>(&self.directories, to, &request, self.return_limit).await {
                Err(error) if matches!(error.kind, Failure::Unreachable | Failure::Unanswered) => {
                    return Err(error);
                }
                // It would say the same again, for instance of something that it has never made.
                Err(error) => tracing::warn!(id, %error, "a plugin failed to release a resource"),
                Ok(Done {}) => {}
            }
            self.ledger.strike(id, debt);
        }
        Ok(())
    }

    /// Moves the interface of an endpoint back to the host, if it is in a container.
    async fn return_link(&self, id: &str) {
        let find = |account: &mut Account| account.debts.iter().find(|d| d.owed.is_link()).cloned();
        let Some(debt) = self.ledger.note(id, find).flatten() else { return };
        if let Owed::Link { netns, ifname, host_ifname } = &debt.owed
            && let Err(error) = Links::take_back(netns, ifname, host_ifname).await
        {
            tracing::warn!(id, error = chain(&error), "cannot return an interface to its plugin");
        }
        self.ledger.strike(id, &debt);
    }
}
