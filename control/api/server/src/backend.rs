//! The cluster backend of the API server. The daemon implements it on top of its manager and agent.
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use shoal_common::boxed;
use shoal_decisions::{Allocator, TableBudget};
use shoal_model::{
    Availability, ControlCall, ControlError, ErrorKind, Holdings, LogLine, LogOptions, LogSelector,
    State, docker,
};
use tokio::sync::watch;

/// State of a node's membership, with Docker's names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LocalState {
    /// In no cluster.
    #[default]
    Inactive,
    /// Joining. [`SwarmInfo::error`] has the reason of the last failure.
    Pending,
    /// A member.
    Active,
    /// A member that cannot work, or a failed join; [`SwarmInfo::error`] has the reason.
    Error,
    /// A manager that waits for its unlock key.
    Locked,
}

impl LocalState {
    /// Docker's name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            LocalState::Inactive => "inactive",
            LocalState::Pending => "pending",
            LocalState::Active => "active",
            LocalState::Error => "error",
            LocalState::Locked => "locked",
        }
    }
}

/// A node's own view of its membership. Reading it contacts no other node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SwarmInfo {
    /// The node's id; empty when inactive.
    pub node_id: String,
    /// Address by which other nodes know it, without port; empty when inactive.
    pub node_addr: String,
    /// Membership.
    pub local_state: LocalState,
    /// Whether this node is a manager that can answer for the cluster.
    pub control_available: bool,
    /// The error; empty if there is none.
    pub error: String,
    /// Known managers: id and `host:port`.
    pub remote_managers: Vec<(String, String)>,
    /// Id of the leader, if known.
    pub leader: Option<String>,
}

/// Log lines in batches. An error says what is missing, and is the last item.
pub type LogStream = BoxStream<'static, Result<Vec<LogLine>, ControlError>>;

/// The cluster, as the API uses it. Errors have the text that users read.
#[boxed]
pub trait Swarm: Send + Sync + 'static {
    /// Returns this node's membership, without waiting.
    fn info(&self) -> SwarmInfo;

    /// Reads the cluster's state. On a node that is not a manager, fails with
    /// [`shoal_model::ErrorKind::Unavailable`] and Docker's text.
    fn read(&self, reader: &mut dyn FnMut(&State)) -> Result<(), ControlError>;

    /// Waits until [`Swarm::read`] sees every change that was acknowledged before this call.
    /// Without a leader, fails in bounded time with Docker's text.
    async fn catch_up(&self) -> Result<(), ControlError> {
        Ok(())
    }

    /// Returns those of this node's volumes and images that no service needs. Fails in bounded time
    /// if the node is in a cluster and cannot find out.
    async fn find_unneeded(&self, held: Holdings) -> Result<Holdings, ControlError>;

    /// On a manager: the version of its state, which grows with each transaction, and the leader's
    /// id, if known. `None` on other nodes.
    fn progress(&self) -> Option<(watch::Receiver<u64>, Option<String>)>;

    /// Creates a cluster with this node as its first manager, and returns the node's id. The
    /// request may lack fields that have defaults.
    async fn init(
        &self,
        request: docker::SwarmInitRequest,
        availability: Availability,
    ) -> Result<String, ControlError>;

    /// Joins the cluster that the request names. Returns when this node is a member. If that takes
    /// long, fails with [`shoal_model::ErrorKind::Unavailable`] and Docker's text, and continues in
    /// the background.
    async fn join(
        &self,
        request: docker::SwarmJoinRequest,
        availability: Availability,
    ) -> Result<(), ControlError>;

    /// Leaves the cluster, or ends a join. A manager needs `force`, and is removed from the voters.
    async fn leave(&self, force: bool) -> Result<(), ControlError>;

    /// Unlocks a manager.
    async fn unlock(&self, key: &str) -> Result<(), ControlError>;

    /// Returns a backup of the cluster's state, from which `shoal swarm restore` makes a manager.
    async fn backup(&self) -> Result<Vec<u8>, ControlError> {
        let text = "backups are not supported by this backend";
        Err(ControlError::new(ErrorKind::Unimplemented, text))
    }

    /// Changes the cluster. Returns the id of the object that was created, or an empty text.
    async fn call(&self, call: ControlCall) -> Result<String, ControlError>;

    /// Makes a change only in a copy of the state, or fails as [`Swarm::call`] would. Blocks.
    /// `budget` and `allocator` follow that copy, so that a call does not read all services again.
    fn rehearse(
        &self,
        copy: &mut State,
        budget: &Mutex<TableBudget>,
        allocator: &mut Allocator,
        call: ControlCall,
    ) -> Result<(), ControlError>;

    /// The routes that the HTTP proxy would have in a copy of the state. Blocks.
    fn rehearse_routes(&self, copy: &State) -> shoal_routes::RouteTable;

    /// Streams the logs of tasks from their nodes. The stream ends after the present lines. With
    /// `follow` it ends when the tasks have ended, and for a service it never ends.
    async fn service_logs(
        &self,
        of: LogSelector,
        options: LogOptions,
    ) -> Result<LogStream, ControlError>;
}

/// [`Swarm::read`] with a result.
pub(crate) fn read<R>(
    swarm: &dyn Swarm,
    reader: impl FnOnce(&State) -> R,
) -> Result<R, ControlError> {
    let mut reader = Some(reader);
    let mut out = None;
    swarm.read(&mut |state| {
        if let Some(reader) = reader.take() {
            out = Some(reader(state));
        }
    })?;
    out.ok_or_else(|| ControlError::new(ErrorKind::Unknown, "the cluster's state was not read"))
}
