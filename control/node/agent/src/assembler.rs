//! Assembles assignments from the parts that a manager sends. Pure. Each session begins with a
//! whole assignment. The manager omits the sections that the node has already.
use anyhow::{Context, Result, bail};
use shoal_model::{Difference, NodeAssignment, Row, Rows, WrongBase};
use shoal_rpc::{Assignment, Section};

/// Maximum number of rows in one difference. The largest cluster has fewer tasks.
const MAX_ROWS: usize = 4_000_000;

/// Assembles assignments from their parts.
#[derive(Debug, Default)]
pub struct AssignmentAssembler {
    rows: Rows,
    /// The parts received so far of an incomplete difference.
    incomplete: Option<Difference>,
    /// Whether the whole assignment was requested. Until it arrives, differences that do not fit
    /// are ignored.
    resync_requested: bool,
}

/// Result of a complete message.
#[derive(Debug, PartialEq)]
pub enum AssignmentUpdate {
    /// The new assignment.
    Assignment(NodeAssignment),
    /// A difference does not fit the present assignment, so the whole assignment must be requested.
    WrongBase(WrongBase),
}

impl AssignmentAssembler {
    /// Begins a session and drops incomplete parts. Returns the sections with their digests, so
    /// that the manager can leave out those that have not changed.
    pub fn begin(&mut self) -> Vec<Section> {
        (self.incomplete, self.resync_requested) = (None, false);
        let sections = self.rows.sections().into_iter();
        sections.map(|(network, digest)| Section { network: network.to_owned(), digest }).collect()
    }

    /// Handles one part. `known` is the newest generation this node has received.
    ///
    /// # Errors
    /// When the part cannot be decoded, or there are too many rows. The session then ends.
    pub fn take(&mut self, part: Assignment, known: u64) -> Result<Option<AssignmentUpdate>> {
        let base = (!part.whole).then_some(part.base);
        let kept = part.kept;
        let generation = part.generation;
        let mut all = match self.incomplete.take() {
            Some(incomplete) if (incomplete.base, incomplete.generation) == (base, generation) => {
                incomplete
            }
            _ => Difference { base, generation, ..Difference::default() },
        };
        all.kept.extend(kept);
        for key in &part.gone {
            all.gone.push(serde_json::from_slice(key).context("an assignment is not understood")?);
        }
        for row in &part.rows {
            for row in Row::read_all(row) {
                all.rows.push(row?);
            }
        }
        if all.gone.len() + all.rows.len() > MAX_ROWS {
            bail!("an assignment has more than {MAX_ROWS} rows");
        }
        if part.more {
            self.incomplete = Some(all);
            return Ok(None);
        }
        match self.rows.apply(all) {
            Ok(()) => {
                self.resync_requested = false;
                // An older generation is from a manager that still acts as the leader although it
                // was deposed. Managers that were restored from a backup continue from this node's
                // generation.
                Ok((generation >= known)
                    .then(|| AssignmentUpdate::Assignment(self.rows.assignment())))
            }
            Err(_) if self.resync_requested => Ok(None),
            Err(wrong) => {
                self.resync_requested = true;
                Ok(Some(AssignmentUpdate::WrongBase(wrong)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{PeerRow, RowKey};

    fn peer(id: &str) -> prost::bytes::Bytes {
        let row = Row::Peer(PeerRow {
            network_id: "net".into(),
            node_id: id.into(),
            hostname: id.into(),
            public_key: "k".into(),
            endpoint: "192.0.2.1:1".parse().unwrap(),
            overlay: [10, 0, 0, 2].into(),
            accepts_aes: true,
            drain_addr: None,
            other_endpoints: Vec::new(),
            control_port: None,
            no_relay: false,
        });
        row.write().into()
    }

    fn whole(generation: u64, peers: &[&str], more: bool) -> Assignment {
        let rows = peers.iter().map(|p| peer(p)).collect();
        Assignment { generation, whole: true, rows, more, ..Assignment::default() }
    }

    fn peers(update: Option<AssignmentUpdate>) -> Vec<String> {
        let Some(AssignmentUpdate::Assignment(all)) = update else {
            panic!("no assignment: {update:?}")
        };
        all.table.peers.iter().map(|p| p.node_id.clone()).collect()
    }

    #[test]
    fn parts_count_together_and_a_difference_builds_on_them() {
        let mut assembler = AssignmentAssembler::default();
        assert_eq!(assembler.take(whole(5, &["a", "b"], true), 0).unwrap(), None);
        assert_eq!(peers(assembler.take(whole(5, &["c"], false), 0).unwrap()), ["a", "b", "c"]);
        let difference = Assignment {
            generation: 6,
            base: 5,
            gone: vec![
                serde_json::to_vec(&RowKey::Peer { network: "net".into(), node: "b".into() })
                    .unwrap(),
            ],
            rows: vec![peer("d")],
            ..Assignment::default()
        };
        assert_eq!(peers(assembler.take(difference, 5).unwrap()), ["a", "c", "d"]);
    }

    #[test]
    fn a_difference_without_its_base_asks_for_the_whole_once() {
        let mut assembler = AssignmentAssembler::default();
        let stray = Assignment { generation: 6, base: 5, ..Assignment::default() };
        let wrong = WrongBase { base: 5, present: 0 };
        assert_eq!(
            assembler.take(stray.clone(), 0).unwrap(),
            Some(AssignmentUpdate::WrongBase(wrong))
        );
        assert_eq!(assembler.take(stray.clone(), 0).unwrap(), None);
        assert_eq!(peers(assembler.take(whole(7, &["a"], false), 0).unwrap()), ["a"]);
        assert!(assembler.take(stray, 0).unwrap().is_some(), "asked for again");
    }

    #[test]
    fn a_manager_that_knows_less_is_obeyed_once_it_knows_as_much() {
        let mut assembler = AssignmentAssembler::default();
        assert_eq!(assembler.take(whole(4, &["a"], false), 9).unwrap(), None);
        let next = |generation, base, row| Assignment {
            generation,
            base,
            rows: vec![row],
            ..Assignment::default()
        };
        assert_eq!(assembler.take(next(8, 4, peer("b")), 9).unwrap(), None);
        assert_eq!(peers(assembler.take(next(9, 8, peer("c")), 9).unwrap()), ["a", "b", "c"]);
    }

    #[test]
    fn sections_that_a_new_session_leaves_out_stay() {
        let mut assembler = AssignmentAssembler::default();
        assembler.take(whole(5, &["a", "b"], false), 0).unwrap();
        assembler.take(whole(6, &["c"], true), 5).unwrap();
        let known = assembler.begin();
        assert_eq!(known.len(), 1);
        let kept = Assignment { kept: vec!["net".into()], ..whole(9, &[], false) };
        assert_eq!(peers(assembler.take(kept, 5).unwrap()), ["a", "b"]);
        assert_eq!(assembler.begin(), known);
        assert_eq!(peers(assembler.take(whole(10, &["d"], false), 9).unwrap()), ["d"]);
    }

    #[test]
    fn a_whole_that_begins_again_forgets_the_parts_before() {
        let mut assembler = AssignmentAssembler::default();
        assembler.take(whole(5, &["a"], true), 0).unwrap();
        assert_eq!(peers(assembler.take(whole(6, &["b"], false), 0).unwrap()), ["b"]);
    }
}
