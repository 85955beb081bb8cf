//! Creates and removes networks.
use crate::{Manager, api::validate, clock, error::from_store};
use shoal_common::boxed;
use shoal_decisions::calls;
use shoal_identity::id;
use shoal_model::{ApplyError, ControlError, ErrorKind, docker};
use shoal_store::StoreError;

/// Maximum number of attempts to find a subnet for a network. Each failed attempt means that
/// another network was created meanwhile.
const MAX_ATTEMPTS: usize = 20;

impl Manager {
    /// Creates an overlay network and returns its id.
    #[boxed]
    pub async fn create_network(
        &self,
        spec: docker::NetworkCreateRequest,
    ) -> Result<String, ControlError> {
        validate::network(&spec)?;
        for attempt in 1.. {
            let id = id::new();
            let changes =
                self.store().read(|state| calls::create_network(state, id.clone(), &spec))?;
            match self.store().propose(changes).await {
                Ok(_) => return Ok(id),
                // Two networks created at the same moment choose the same subnet, and the store
                // refuses the second.
                Err(StoreError::Refused(ApplyError::SubnetTaken { .. }))
                    if attempt < MAX_ATTEMPTS => {}
                Err(error) => {
                    let refusal = from_store(error);
                    let exists = refusal.kind == ErrorKind::AlreadyExists;
                    return Err(if exists {
                        calls::network_name_taken(&spec.name)
                    } else {
                        refusal
                    });
                }
            }
        }
        unreachable!("the last attempt returns")
    }

    #[boxed]
    pub(super) async fn set_attachable(
        &self,
        id: &str,
        attachable: bool,
    ) -> Result<(), ControlError> {
        let changes = self.store().read(|state| calls::set_attachable(state, id, attachable))?;
        self.store().propose(changes).await.map_err(from_store).map(drop)
    }

    /// Removes a network that no service, no task and no rollback needs. Stopping tasks do not count
    /// as users: their nodes keep the network until they have ended. After the removal of the
    /// ingress network, nodes keep their addresses until another one is created.
    #[boxed]
    pub async fn remove_network(&self, id: &str) -> Result<(), ControlError> {
        let changes = self.store().read(|state| {
            calls::remove_network(state, id, self.store().time(state, clock::now()))
        })?;
        self.store().propose(changes).await.map_err(from_store).map(drop)
    }
}
