//! The leader's loops around the real cores.
use super::{START, Site, index_of};
use shoal_decisions::{allocate, generations, orchestrate, protection, schedule, standby};
use shoal_model::{NodeState, State};

impl Site {
    pub(super) fn lead(&mut self) {
        self.hear();
        self.mark();
        self.apply(generations::stop_outdated(&self.state, self.now).unwrap_or_default());
        let mut new_id = || format!("{:x}", self.rng.next());
        let orchestrated = orchestrate(&self.state, self.now, &mut new_id);
        self.check_stops(&orchestrated);
        self.apply(orchestrated);
        self.apply(allocate(&self.state, self.now));
        self.apply(schedule(&self.state, self.now));
        self.apply(protection::plan(&self.state, &self.reports));
        let writer = self.home("rows");
        let were_together = self.are_together();
        self.apply(standby::plan(&self.state, &self.reports, self.now));
        if writer != self.home("rows") {
            self.note("the standby has taken over");
            self.switched = self.moment();
            self.check_together(were_together);
        }
        self.poll();
    }

    pub(super) fn hear(&mut self) {
        for index in 0..self.hosts.len() {
            let mut node = self.state.nodes[&index.to_string()].clone();
            if self.is_up(index) {
                node.status.state = NodeState::Ready;
                self.hosts[index].describe(node.description.get_or_insert_default());
            } else {
                node.status.state = NodeState::Down;
            }
            self.put(node);
        }
    }

    pub(super) fn mark(&mut self) {
        for due in generations::due_marks(&self.state, generations::claimed_volumes(&self.state)) {
            if let Some(volume) = self.hosts[index_of(&due.node)].volumes.get_mut(&due.volume) {
                volume.marked.set_mark(due.standing, due.generation);
            }
        }
        self.hear();
    }

    fn poll(&mut self) {
        let directed = standby::directed_nodes(&self.state, &self.reports);
        self.reports.retain(|id, _| directed.contains(id));
        for id in directed {
            let report = if self.is_up(index_of(&id)) {
                let directions = standby::directions(&self.state, &self.reports, &id);
                Ok(self.follow(index_of(&id), directions, self.now.since(START)))
            } else {
                Err("it is not ready".to_owned())
            };
            self.reports.insert(id, report);
        }
    }

    /// `swarm restore`. The leader calls the nodes before they have told it what they have.
    pub(super) fn restore_state(&mut self, saved: State) {
        self.note("the state is restored");
        self.state = saved;
        self.reports.clear();
        self.switched = self.moment();
        self.expected.clear();
        self.end_tasks(0);
        self.poll();
        self.poll();
    }
}
