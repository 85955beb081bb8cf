//! The cluster's settings.
use crate::{
    Manager,
    api::root,
    cluster,
    error::{from_store, out_of_sequence, refuse},
};
use shoal_common::boxed;
use shoal_decisions::calls;
use shoal_identity::JoinToken;
use shoal_model::{Change, ControlError, ErrorKind, Object, Rotations, docker};
use shoal_store::UnlockKey;

impl Manager {
    /// Changes the cluster's settings, and replaces the tokens and keys that `rotate` names.
    /// `version` is the version that the user read.
    #[boxed]
    pub async fn update_swarm(
        &self,
        version: u64,
        spec: docker::SwarmSpec,
        rotate: Rotations,
    ) -> Result<(), ControlError> {
        let term = self.term()?;
        let present = self.store().read(|state| state.cluster.clone());
        let present =
            present.ok_or_else(|| refuse(ErrorKind::Unavailable, "there is no cluster"))?;
        if present.meta.version != version {
            return Err(out_of_sequence());
        }
        let mut spec = cluster::updated(&present.spec, spec)?;
        let own = self.certificate();
        let mut cluster = root::change(self.store(), &present, &mut spec, &own).await?;
        cluster.spec = spec;
        // Tokens contain the digest of the present root. They change again when a rotation ends.
        let digest = term.authorities.of(&present)?.trust.present().digest();
        calls::rotate_credentials(
            &mut cluster,
            rotate,
            || JoinToken::new(digest).render().to_string(),
            || UnlockKey::random().reveal().to_string(),
        );
        let change = Change::Put(Object::Cluster(Box::new(cluster)));
        self.store().propose(vec![change]).await.map_err(from_store).map(drop)
    }
}
