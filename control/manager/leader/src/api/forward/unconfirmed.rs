//! Decides whether a call was carried out by a leader that was lost before it answered. The call is
//! sent again to the next leader, whose answer and state show that.
use super::Call;
use crate::{
    Manager,
    api::validate::{filled, resolved},
    error::no_leader,
};
use serde_json::Value;
use shoal_model::{ControlCall, ControlError, ErrorKind, State};

/// A call that may have been carried out.
pub(super) struct UnconfirmedCall {
    /// Version of the state when the call began. Objects that the call has changed have a newer
    /// one.
    pub(super) version: u64,
    /// The error to return if the result stays unknown.
    pub(super) refusal: ControlError,
}

impl Manager {
    /// Checks the next leader's answer. It may refuse the call because the first attempt has
    /// already carried it out.
    pub(super) async fn resolve(
        &self,
        call: &Call,
        earlier: &UnconfirmedCall,
        answer: Result<Value, ControlError>,
    ) -> Result<Value, ControlError> {
        let Err(refusal) = answer else { return answer };
        // A second attempt that finds no leader says nothing about the first.
        if refusal.message == no_leader().message {
            return Err(call.without_leader(true));
        }
        let may_be_ours = matches!(refusal.kind, ErrorKind::AlreadyExists | ErrorKind::NotFound)
            || refusal.is_out_of_sequence();
        if !may_be_ours {
            return Err(refusal);
        }
        // The leader's state may be newer than this manager's. Boxed, because catching up makes a
        // call itself.
        Box::pin(self.control().catch_up()).await.map_err(|_| call.without_leader(true))?;
        match self.store().read(|state| outcome(state, call, earlier.version)) {
            Outcome::Done(answer) => Ok(answer),
            Outcome::Unknown => Err(earlier.refusal.clone()),
            Outcome::NotDone => Err(refusal),
        }
    }
}

enum Outcome {
    Done(Value),
    Unknown,
    NotDone,
}

/// Whether the state shows that the call was carried out after this version.
fn outcome(state: &State, call: &Call, before: u64) -> Outcome {
    let created = |found: Option<(&String, u64)>| match found {
        Some((id, version)) if version > before => Outcome::Done(id.clone().into()),
        _ => Outcome::NotDone,
    };
    let Call::User(call) = call else { return Outcome::NotDone };
    match call {
        ControlCall::CreateService { spec, .. } => {
            let service = state.service_named(spec.name.as_deref().unwrap_or_default());
            created(service.map(|s| (&s.id, s.meta.version)))
        }
        ControlCall::CreateNetwork { request } => {
            created(state.network_named(&request.name).map(|n| (&n.id, n.meta.version)))
        }
        ControlCall::CreateDependency { kind, spec } => {
            created(state.dependency_named(*kind, &spec.name).map(|d| (&d.id, d.meta.version)))
        }
        // The leader recognises a repeated call itself.
        ControlCall::Stack(_) => Outcome::NotDone,
        ControlCall::RemoveNode { .. }
        | ControlCall::RemoveService { .. }
        | ControlCall::RemoveNetwork { .. }
        | ControlCall::RemoveDependency { .. } => Outcome::Done(Value::Null),
        ControlCall::UpdateService { id, spec, rollback: false, .. } => {
            let wanted = resolved(state, filled(spec.as_ref().clone())).ok();
            match state.services.get(id).is_some_and(|s| Some(&s.spec) == wanted.as_ref()) {
                true => Outcome::Done(Value::Null),
                false => Outcome::Unknown,
            }
        }
        ControlCall::UpdateService { .. }
        | ControlCall::SetAttachable { .. }
        | ControlCall::FindLoadedImages(_)
        | ControlCall::UpdateSwarm { .. }
        | ControlCall::UpdateNode { .. }
        | ControlCall::Http(_)
        | ControlCall::Volume(_)
        | ControlCall::Standby(_)
        | ControlCall::Backup(_)
        | ControlCall::Alert(_)
        | ControlCall::Address(_)
        | ControlCall::Token(_)
        | ControlCall::ChooseVolume { .. }
        | ControlCall::UpdateDependency { .. } => Outcome::Unknown,
    }
}
