//! The API server's view of what is wrong. The daemon implements it on top of its manager and
//! agent.
use shoal_common::boxed;
use shoal_model::{
    ClusterStatus, ControlError, HostCheckRequest, LogLevelRequest, LogLevels, ServiceExplanation,
};
use shoal_routes::RequestOverview;

/// The health of the cluster and of this node, as the API uses it. Errors have the text that users
/// read.
#[boxed]
pub trait Diagnosis: Send + Sync + 'static {
    /// Whether all is well. On a node that gets no answer from a leader, only what the node knows
    /// itself. With `probe` the nodes first probe their paths to each other, which takes some
    /// seconds.
    async fn status(&self, probe: bool) -> ClusterStatus;

    /// Explains what the service with this id waits for.
    async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ControlError>;

    /// The requests of the cluster, or those from and to the service with this name. With `history`,
    /// also those of the last minutes.
    async fn requests(
        &self,
        service: Option<String>,
        history: bool,
    ) -> Result<RequestOverview, ControlError>;

    /// Looks for what would keep this host from working as a node.
    async fn check_host(&self, request: HostCheckRequest) -> Result<ClusterStatus, ControlError>;

    /// Shows or changes the log filter of this node's processes.
    async fn log_level(&self, request: LogLevelRequest) -> Result<LogLevels, ControlError>;

    /// The operator's rules in Docker's chain `DOCKER-USER` on this host.
    async fn docker_user_rules(&self) -> Result<Vec<String>, ControlError>;
}
