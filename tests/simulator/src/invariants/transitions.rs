//! Each transition of a task is made by its owner, and states never decrease.
//!
//! | from → to | owner |
//! |---|---|
//! | nothing → `New`, with a node for global services and moved tasks; desired state; removal; → `Orphaned`; → `Rejected` after a change of the node | orchestrator |
//! | desired `Shutdown`, for a task that has to leave a copy of its volume | also a move or a choice |
//! | desired `Shutdown` → `Running`, and `Remove` for its successor without a node | the registration of a lost node |
//! | `New` → `Pending` | allocator |
//! | `Pending` → `Assigned`, with the node | scheduler |
//! | → `Accepted` … `Rejected` | the task's node |
use super::{Invariant, Step, Verdict, slot_of};
use crate::log::Author;
use shoal_model::{Change, MadeBy, ObjectKind, Task, TaskState};

pub(super) struct Transitions;

impl Invariant for Transitions {
    fn name(&self) -> &'static str {
        "transitions"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        for (old, new) in step.tasks_put() {
            match old {
                None => made(step, new)?,
                Some(old) => changed(&step.txn.author, old, new)?,
            }
        }
        for change in &step.txn.changes {
            if let Change::Delete(ObjectKind::Task, id) = change
                && step.txn.author != Author::Orchestrator
            {
                return Err(format!("task {id} was removed by the {}", step.txn.author.word()));
            }
        }
        Ok(())
    }
}

fn made(step: &Step<'_>, task: &Task) -> Verdict {
    let author = &step.txn.author;
    let service = step.state.services.get(&task.service_id);
    // Tasks of global services and moved tasks have a node from the start.
    let by_node = service.is_some_and(|s| s.mode().is_global());
    let node = by_node.then(|| slot_of(task));
    let moved = task.made_by == MadeBy::Rebalance && task.node_id.is_some();
    let fresh = task.status.state == TaskState::New
        && (task.node_id.as_deref() == node || moved || service.is_none())
        && task.networks.is_empty()
        && task.desired <= TaskState::Running;
    match *author == Author::Orchestrator && fresh {
        true => Ok(()),
        false => Err(format!(
            "task {} was made by the {} as {:?}",
            task.id,
            author.word(),
            task.status.state
        )),
    }
}

fn changed(author: &Author, old: &Task, new: &Task) -> Verdict {
    use TaskState as S;
    let (from, to) = (old.status.state, new.status.state);
    let wrong = |what: String| {
        Err(format!(
            "task {} ({from:?}, desired {:?}): {what} by the {}",
            old.id,
            old.desired,
            author.word()
        ))
    };
    if to < from {
        return wrong(format!("back to {to:?}"));
    }
    let continues = from == S::Running && (old.desired, new.desired) == (S::Shutdown, S::Running);
    let gives_way = !old.is_assigned() && new.desired == S::Remove;
    let is_return = *author == Author::Manager && (continues || gives_way);
    if new.desired < old.desired && !is_return {
        return wrong(format!("desired back to {:?}", new.desired));
    }
    let leaves_copy =
        matches!(author, Author::Mover | Author::Choice(_)) && new.desired == S::Shutdown;
    if new.desired != old.desired && *author != Author::Orchestrator && !leaves_copy && !is_return {
        return wrong(format!("desired {:?}", new.desired));
    }
    let identity = |t: &Task| (t.service_id.clone(), t.slot, t.spec_version, t.name.clone());
    if identity(old) != identity(new) {
        return wrong("made another task's".to_owned());
    }
    if old.node_id != new.node_id && (*author != Author::Scheduler || old.node_id.is_some()) {
        return wrong(format!("given node {:?}", new.node_id));
    }
    if old.networks != new.networks && *author != Author::Allocator {
        return wrong("given addresses".to_owned());
    }
    if to == from {
        return Ok(());
    }
    let owner = match author {
        Author::Allocator => (from, to) == (S::New, S::Pending),
        Author::Scheduler => (from, to) == (S::Pending, S::Assigned) && new.node_id.is_some(),
        // Rejected: the node may not keep it, or did not take a moved task.
        Author::Orchestrator => matches!(to, S::Orphaned | S::Rejected) && !from.is_terminal(),
        Author::Nodes(reports) => {
            let reporters = reports.iter().filter(|r| r.task == new.id && r.status.state == to);
            let own = |r: &shoal_decisions::Report| Some(&r.node) == new.node_id.as_ref();
            (S::Accepted..=S::Rejected).contains(&to)
                && !from.is_terminal()
                && reporters.into_iter().any(own)
        }
        Author::Founder
        | Author::Manager
        | Author::Mover
        | Author::Choice(_)
        | Author::Client(_) => false,
    };
    if owner { Ok(()) } else { wrong(format!("to {to:?}")) }
}
