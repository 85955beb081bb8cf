//! Sessions with agents, like `control/manager/leader/src/sessions/dispatcher.rs` and `statuses.rs`.
use super::{ATTEMPTS, Answered, Waiter, World};
use crate::{
    event::Event,
    identity::{Tls, is_member, proof},
    invariants::Violation,
    log::Author,
    node::{Down, Up},
    stats::Count,
    time::MS,
    volumes::describe,
};
use shoal_decisions::{EncodedDifference, Report, Subscriber, accept, continued_tasks};
use shoal_model::{Change, Difference, NodeDescription, NodeState, Object, Row};
use std::{mem, rc::Rc};

/// Maximum number of reports in a proposal.
const BATCH: usize = 200;

impl World {
    /// An agent's connection and its first message arrive.
    pub(crate) fn handle_hello(&mut self, id: u64) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (m, host) = (conn.manager, conn.agent);
        let known = is_member(&self.peers[m].state, &self.agents[host].node_id);
        let same_boot = conn.manager_boot == self.hosts[m].boot;
        if !self.can_connect(host, m) {
            self.check_handshakes(host);
            return self.close_manager_side(id);
        }
        if !self.serves(m) || !known || !same_boot {
            return self.close_manager_side(id);
        }
        let node = self.agents[host].node_id.clone();
        self.checks.let_in(&node, self.now);
        self.start_assignments(id, &node);
        self.record_heartbeat(m, &node);
        self.register(m, id, 1);
    }

    /// Starts the node's assignments. Sections from an earlier session are not sent again.
    fn start_assignments(&mut self, id: u64, node: &str) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.rows = self.agents[conn.agent].rows.clone();
        conn.subscriber = Subscriber::new(node);
        let known = conn.rows.sections().into_iter();
        conn.subscriber.set_known_sections(
            known.map(|(section, digest)| (section.to_owned(), digest)).collect(),
        );
    }

    fn register(&mut self, m: usize, id: u64, attempt: u32) {
        let Some(conn) = self.conns.get(&id) else { return };
        let host = conn.agent;
        let Some(present) = self.peers[m].state.nodes.get(&self.agents[host].node_id) else {
            return self.close_manager_side(id);
        };
        let (nano_cpus, memory_bytes) = self.config.sizes[host];
        let mut node = present.clone();
        node.description = Some(NodeDescription {
            hostname: format!("host-{host}"),
            os: "linux".to_owned(),
            architecture: "x86_64".to_owned(),
            nano_cpus,
            memory_bytes,
            generic_resources: self
                .config
                .extended
                .as_ref()
                .map_or_else(Vec::new, |b| b.generic[host].clone()),
            ..NodeDescription::default()
        });
        if self.config.volumes {
            describe(node.description.get_or_insert_default(), &self.marks_of(host));
        }
        node.overlay.public_key = Some(format!("key-{}", node.id));
        node.overlay.endpoint = format!("192.0.2.{}:51820", host + 1).parse().ok();
        node.status.state = NodeState::Ready;
        node.status.message = String::new();
        node.status.addr = format!("192.0.2.{}", host + 1);
        if let (Some(tls), Some(cluster)) = (self.tls(host), &self.peers[m].state.cluster) {
            node.tls = Some(proof(cluster, tls));
        }
        if node == *present {
            return self.begin_session(m, id);
        }
        let waiter = Waiter::Registration { conn: id, attempt };
        let mut changes = Vec::new();
        if self.config.works_offline {
            let running = self.agents[host].running_tasks();
            changes = continued_tasks(&self.peers[m].state, present, &running);
        }
        if !changes.is_empty() {
            self.stats.add(Count::TasksContinued);
        }
        changes.push(Change::Put(Object::Node(Box::new(node))));
        self.propose(m, Author::Manager, changes, waiter);
    }

    pub(super) fn registered(&mut self, m: usize, conn: u64, attempt: u32, answered: Answered) {
        match answered {
            Ok(_) => self.begin_session(m, conn),
            Err(_) if attempt < ATTEMPTS => self.register(m, conn, attempt + 1),
            Err(_) => self.close_manager_side(conn),
        }
    }

    /// Starts a node's session, which replaces an earlier one.
    fn begin_session(&mut self, m: usize, id: u64) {
        let Some(conn) = self.conns.get(&id).filter(|c| c.manager_open) else { return };
        let node = self.agents[conn.agent].node_id.clone();
        let flows = self.flows(id);
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.flowing = flows;
            conn.began = Some(self.now);
        }
        self.stats.add(Count::Sessions);
        self.record_heartbeat(m, &node);
        let Some(leadership) = &mut self.leaderships[m] else { return };
        if let Some(old) = leadership.sessions.insert(node, id)
            && old != id
        {
            self.close_manager_side(old);
        }
        self.follow_state(m);
        self.send_assignment(m, id);
        self.update_heartbeats();
    }

    /// Closes the manager's end of a connection.
    pub(crate) fn close_manager_side(&mut self, id: u64) {
        let now = self.uptime();
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if !mem::replace(&mut conn.manager_open, false) {
            return;
        }
        let (m, host, flowed) = (conn.manager, conn.agent, conn.flowing);
        conn.flowing = false;
        let node = self.agents[host].node_id.clone();
        if let Some(leadership) = self.leaderships.get_mut(m).and_then(Option::as_mut)
            && leadership.sessions.get(&node) == Some(&id)
        {
            leadership.sessions.remove(&node);
            if flowed {
                leadership.heartbeats.insert(node, now);
            }
        }
        self.send_down(id, Down::Closed);
        self.update_heartbeats();
    }

    pub(crate) fn handle_agent_message(&mut self, id: u64, message: Up) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (m, host) = (conn.manager, conn.agent);
        if !conn.manager_open || conn.manager_boot != self.hosts[m].boot {
            return self.forget_conn(id);
        }
        let node = self.agents[host].node_id.clone();
        if let Some(unread) = self.conns.get_mut(&id).and_then(|conn| conn.unread.as_mut()) {
            return unread.push(message);
        }
        match message {
            Up::Volumes(marks) => self.record_volumes(id, marks),
            Up::Closed => self.close_manager_side(id),
            Up::Applied(generation) => {
                if let Some(conn) = self.conns.get_mut(&id) {
                    conn.applied = conn.applied.max(generation);
                }
            }
            Up::Tls(tls) => self.certified(m, id, tls, 1),
            Up::Traffic(report) => self.handle_traffic(m, &node, &report),
            Up::Statuses(statuses) => {
                let Some(leadership) = &mut self.leaderships[m] else { return };
                let report = |(task, status)| Report { node: node.clone(), task, status };
                leadership.reports.extend(statuses.into_iter().map(report));
                if !mem::replace(&mut leadership.gathering, true) {
                    let event = Event::WriteReports { m, leadership: leadership.id };
                    self.after(20 * MS, event);
                }
            }
        }
    }

    /// Records the certificate that a node reports.
    pub(super) fn certified(&mut self, m: usize, conn: u64, tls: Box<Tls>, attempt: u32) {
        let state = &self.peers[m].state;
        let present = state.nodes.get(&tls.certificate.node);
        let (Some(present), Some(cluster)) = (present, &state.cluster) else { return };
        let mut node = present.clone();
        node.tls = Some(proof(cluster, &tls));
        if node != *present {
            let waiter = Waiter::Certified { conn, tls, attempt };
            self.propose(
                m,
                Author::Manager,
                vec![Change::Put(Object::Node(Box::new(node)))],
                waiter,
            );
        }
    }

    pub(super) fn certificate_noted(
        &mut self,
        m: usize,
        conn: u64,
        tls: Box<Tls>,
        attempt: u32,
        answered: Answered,
    ) {
        match answered {
            Ok(_) => {}
            Err(_) if attempt < ATTEMPTS => self.certified(m, conn, tls, attempt + 1),
            Err(_) => self.close_manager_side(conn),
        }
    }

    pub(crate) fn write_reports(&mut self, m: usize, id: u64) {
        let Some(leadership) = self.leadership(m, id) else { return };
        leadership.gathering = false;
        let reports = mem::take(&mut leadership.reports);
        for batch in reports.chunks(BATCH) {
            self.accept_reports(m, Rc::new(batch.to_vec()), 1);
        }
    }

    fn accept_reports(&mut self, m: usize, reports: Rc<Vec<Report>>, attempt: u32) {
        let changes = accept(&self.peers[m].state, &reports);
        if !changes.is_empty() {
            let author = Author::Nodes(reports.clone());
            self.propose(m, author, changes, Waiter::Reports(reports, attempt));
        }
    }

    pub(super) fn reports_written(
        &mut self,
        m: usize,
        reports: Rc<Vec<Report>>,
        attempt: u32,
        answered: Answered,
    ) {
        if answered.is_err() {
            if attempt < ATTEMPTS {
                return self.accept_reports(m, reports, attempt + 1);
            }
            // The agents repeat all reports in their next session.
            for report in reports.iter() {
                let conn = self.leaderships[m].as_ref().and_then(|l| l.sessions.get(&report.node));
                if let Some(conn) = conn.copied() {
                    self.close_manager_side(conn);
                }
            }
        }
    }

    fn follow_state(&mut self, m: usize) {
        let most = self.config.reading;
        if let Some(leadership) = &mut self.leaderships[m] {
            leadership.tables.follow(&self.peers[m].state, most);
            if !leadership.tables.is_complete() {
                self.schedule_assignments(m);
            }
        }
    }

    /// Sends changed assignments in all sessions.
    pub(crate) fn send_assignments(&mut self, m: usize, id: u64) {
        let Some(leadership) = self.leadership(m, id) else { return };
        leadership.assignments_scheduled = false;
        let sessions: Vec<u64> = leadership.sessions.values().copied().collect();
        self.follow_state(m);
        for conn in sessions {
            self.send_assignment(m, conn);
        }
    }

    /// Sends a node its changed assignment, if there is a change.
    fn send_assignment(&mut self, m: usize, id: u64) {
        let Some(conn) = self.conns.get(&id) else { return };
        let state = &self.peers[m].state;
        let node = &self.agents[conn.agent].node_id;
        // The node was removed, or marked down while it registered: it must register again.
        if state.nodes.get(node).is_none_or(|n| n.status.state == NodeState::Down) {
            return self.close_manager_side(id);
        }
        self.send_roots(m, id);
        self.send_role(m, id);
        let Some(conn) = self.conns.get(&id) else { return };
        let state = &self.peers[m].state;
        let node = &self.agents[conn.agent].node_id;
        let tables = self.leaderships[m].as_ref().map(|leadership| &leadership.tables);
        let Some((tables, conn)) = tables.zip(self.conns.get_mut(&id)) else { return };
        let Some(delta) = tables.difference(state, &mut conn.subscriber) else { return };
        let applied = Rc::make_mut(&mut conn.rows).apply(read(delta));
        if let Err(wrong) = applied {
            return self.checks.fail(Violation { invariant: "tables", text: wrong.to_string() });
        }
        let rows = conn.rows.clone();
        let newest = rows.assignment();
        self.checks.check_assignment(state, node, &newest);
        // Changed rows of a removed service have no effect. The product sends them. Here they are
        // skipped, so that seeds from before the introduction of differences keep their meaning.
        let same = conn.sent.as_ref().is_some_and(|sent| {
            (&sent.tasks, &sent.dependencies, &sent.table)
                == (&newest.tasks, &newest.dependencies, &newest.table)
        });
        if same {
            return;
        }
        let newest = Rc::new(newest);
        conn.sent = Some(newest.clone());
        self.stats.add(Count::Assignments);
        self.send_down(id, Down::Assignment(newest, rows));
    }
}

/// Decodes a difference, like a node.
fn read(delta: EncodedDifference) -> Difference {
    let EncodedDifference { base, generation, kept, gone, rows } = delta;
    let rows = rows.iter().flat_map(|rows| Row::read_all(rows));
    let rows = rows.map(|row| row.expect("it was written from a row"));
    Difference { base, generation, kept, gone, rows: rows.collect() }
}
