//! The operator's commands on volumes, like `control/client/cli`. Each returns `None` if it is rejected.
use super::{Saved, Site, index_of, stack::VOLUMES};
use shoal_common::kept_volumes::KeptName;
use shoal_decisions::{
    backups, choose_copy,
    copies::{self, Measured},
    generations, moves, standby,
};
use shoal_model::{
    CopyStanding, MoveRequest,
    backups::{RestoreRequest, Snapshot, is_named, volume_and_service},
    copies::{CopyKind, CopyList},
};

#[derive(Clone, Copy, Debug)]
enum Command {
    Deploy,
    Remove,
    Label,
    RollBack,
    BackUp,
    Restore,
    Recover,
    RecoverFrom,
    Move,
    TakeOver,
    StartEmpty,
    Prune,
}

/// With their weights.
const COMMANDS: [(Command, u64); 12] = [
    (Command::Deploy, 4),
    (Command::Remove, 1),
    (Command::Label, 2),
    (Command::RollBack, 1),
    (Command::BackUp, 3),
    (Command::Restore, 3),
    (Command::Recover, 6),
    (Command::RecoverFrom, 1),
    (Command::Move, 2),
    (Command::TakeOver, 3),
    (Command::StartEmpty, 1),
    (Command::Prune, 3),
];

impl Site {
    pub(super) fn operate(&mut self) {
        if !self.rng.chance(400) {
            return;
        }
        let (command, _) = COMMANDS[self.rng.weighted(&COMMANDS.map(|(_, weight)| weight))];
        let volume = VOLUMES[self.rng.index(VOLUMES.len())];
        let outcome = if self.run(command, volume).is_some() { "done" } else { "rejected" };
        self.note(&format!(
            "{command:?} {volume}: {outcome}; claims on {:?}",
            VOLUMES.map(|it| self.home(it))
        ));
    }

    fn run(&mut self, command: Command, volume: &str) -> Option<()> {
        match command {
            Command::Deploy => {
                let has_labels = self.rng.chance(200);
                self.deploy(has_labels);
            }
            Command::Remove => self.remove_stack(),
            Command::Label => self.label()?,
            Command::RollBack => self.roll_back()?,
            Command::BackUp => self.back_up()?,
            Command::Restore => {
                let id = self.rng.pick(&self.repository)?.snapshot.id.clone();
                self.restore(&id)?;
            }
            Command::Recover => self.recover(volume, None)?,
            Command::RecoverFrom => {
                let copies = self.copies(volume).copies;
                let from = self.rng.pick(&copies)?;
                self.recover(volume, Some(&from.id))?;
            }
            Command::Move => self.move_volume(volume)?,
            Command::TakeOver => {
                self.apply(standby::take_over(&self.state, &self.reports, volume, self.now).ok()?);
            }
            Command::StartEmpty => self.choose(volume, None)?,
            Command::Prune => VOLUMES.iter().for_each(|volume| self.prune(volume)),
        }
        Some(())
    }

    fn copies(&self, volume: &str) -> CopyList {
        let mut list = copies::list(&self.state, &self.reports, Some(volume));
        copies::add_measurements(&self.state, &mut list, |copy| {
            let host = copy.node_id.parse().ok().filter(|host| self.is_up(*host))?;
            let writes = &self.hosts[host].volumes.get(&copy.stored_as)?.writes;
            Some(Measured { size: writes.len() as u64, written: writes.last().copied() })
        });
        let all = self.repository.iter().map(|saved| &saved.snapshot);
        let snapshots = Vec::from_iter(all.filter(|it| is_named(&it.series, volume)).cloned());
        copies::add_snapshots(&self.state, &mut list, Some(&snapshots));
        copies::allow_for_wrong_clocks(&mut list, self.now);
        list
    }

    fn back_up(&mut self) -> Option<()> {
        let set = self.next_set();
        self.saved_state = Some(self.state.clone());
        for series in backups::series(&self.state, &backups::settings(&self.state)?) {
            let Some(node) = &series.node else { continue };
            let (volume, _) = volume_and_service(&series.name);
            let writes = self.hosts[index_of(node)].volumes.get(volume)?.writes.clone();
            let snapshot = Snapshot {
                id: format!("{:08}", self.repository.len()),
                series: series.name,
                cluster: self.state.cluster.as_ref()?.id.clone(),
                saved_as: None,
                ..set
            };
            self.repository.push(Saved { snapshot, writes });
            self.check_newest_snapshot();
        }
        Some(())
    }

    /// Restores the volumes that were saved together with this snapshot.
    fn restore(&mut self, id: &str) -> Option<()> {
        let time = self.repository.iter().find(|saved| saved.snapshot.id == id)?.snapshot.time;
        for index in 0..self.repository.len() {
            let Saved { snapshot, writes } = &self.repository[index];
            if snapshot.time == time {
                let to = backups::target(&self.state, &snapshot.series, &RestoreRequest::default())
                    .ok()?;
                self.install(index_of(&to.node), &to.volume, writes.clone());
                self.hear();
                if to.replaces_lost || copies::is_only_current(&self.state, &to.volume, &to.node) {
                    self.choose(&to.volume, Some(&to.node))?;
                }
            }
        }
        Some(())
    }

    fn recover(&mut self, volume: &str, from: Option<&str>) -> Option<()> {
        let plan = copies::plan(&self.state, &self.copies(volume), from).ok()??;
        self.note(&format!("recovering {volume} from {}", plan.source));
        match plan.source.kind {
            CopyKind::Standby => return self.run(Command::TakeOver, volume),
            CopyKind::Snapshot => return self.restore(&plan.source.id),
            _ => {}
        }
        let host = index_of(&plan.source.node_id);
        for kept in &plan.reinstated {
            let writes = self.hosts[host].volumes.remove(kept)?.writes;
            self.install(host, KeptName::parse(kept)?.volume, writes);
        }
        self.hear();
        plan.chosen.iter().try_for_each(|volume| self.choose(volume, Some(&plan.source.node_id)))
    }

    fn choose(&mut self, volume: &str, node: Option<&str>) -> Option<()> {
        let now = self.moment();
        let node = node.map(|id| &self.state.nodes[id]);
        let (changes, _) = choose_copy(&self.state, volume, node, now).ok()?;
        self.apply(changes);
        self.switched = now;
        self.mark();
        Some(())
    }

    /// All steps at once. The `volumes:` seeds interrupt moves.
    fn move_volume(&mut self, volume: &str) -> Option<()> {
        let source = self.home(volume)?.to_string();
        let request = MoveRequest { volume: volume.to_owned(), ..MoveRequest::default() };
        self.apply(moves::begin(&self.state, &request, self.now).ok()?);
        let moved = self.complete_move(&source, volume);
        for mut node in Vec::from_iter(self.state.nodes.values().cloned()) {
            node.volume_moves.clear();
            self.put(node);
        }
        moved
    }

    fn complete_move(&mut self, source: &str, volume: &str) -> Option<()> {
        let from = &self.state.nodes[source];
        self.apply(moves::switch(&self.state, from, from.move_of(volume)?, self.now).ok()?);
        self.run_hosts();
        let one = self.state.nodes[source].move_of(volume)?.clone();
        for name in &one.volumes {
            self.send(name, index_of(source), index_of(&one.to))?;
        }
        self.hear();
        self.apply(moves::complete(&self.state, &self.state.nodes[source], &one).ok()?);
        self.mark();
        Some(())
    }

    fn send(&mut self, name: &str, from: usize, to: usize) -> Option<()> {
        let generation = generations::of_arrival(&self.state, name);
        let millis = self.moment().0.unsigned_abs() / 1_000_000;
        let source = self.hosts[from].volumes.get_mut(name)?;
        source.marked.mark.copied = Some(millis);
        let writes = source.writes.clone();
        if let Some(former) = self.hosts[to].volumes.get_mut(name)
            && former.marked.mark.copied > Some(generation)
        {
            let overwritten = std::mem::take(&mut former.writes);
            self.check_destroyed(name, &overwritten, "a move");
        }
        self.install(to, name, writes).marked.set_mark(CopyStanding::Superseded, generation);
        Some(())
    }

    fn prune(&mut self, volume: &str) {
        for copy in self.copies(volume).copies.iter().filter(|it| it.kind == CopyKind::Old) {
            if !copy.newer
                && copy.unavailable.is_none()
                && moves::is_old_copy(&self.state, &self.state.nodes[&copy.node_id], volume)
                && let Some(removed) = self.hosts[index_of(&copy.node_id)].volumes.remove(volume)
            {
                self.check_destroyed(volume, &removed.writes, "a prune");
            }
        }
    }
}
