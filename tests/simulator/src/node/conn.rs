//! Connections between agents and managers: ordered streams that stall while their path is blocked.
use crate::{
    event::Event,
    identity::Tls,
    time::{Ns, SEC},
    traffic::TrafficReport,
    volumes::Marks,
    world::World,
};
use shoal_decisions::Subscriber;
use shoal_model::{NodeAssignment, Role, Rows, TaskStatus};
use std::{mem, rc::Rc};

/// Keep-alive interval and timeout (`control/wire/identity`).
const KEEPALIVE: Ns = 5 * SEC;

/// A connection.
pub(crate) struct Conn {
    pub(crate) agent: usize,
    pub(crate) manager: usize,
    pub(crate) agent_boot: u32,
    pub(crate) manager_boot: u32,
    pub(crate) agent_open: bool,
    pub(crate) manager_open: bool,
    /// Whether heartbeats arrived when the manager last checked.
    pub(crate) flowing: bool,
    /// The manager's record of the node's assignment, and its rows.
    pub(crate) subscriber: Subscriber,
    pub(crate) rows: Rc<Rows>,
    /// Last assignment sent, and the newest generation that the agent has acknowledged.
    pub(crate) sent: Option<Rc<NodeAssignment>>,
    pub(crate) applied: u64,
    /// Start of the session, and the last roots sent.
    pub(crate) began: Option<Ns>,
    pub(crate) roots: Option<Vec<String>>,
    /// The last role sent.
    pub(crate) role: Option<Role>,
    /// Messages that wait while the manager writes the node's volumes.
    pub(crate) unread: Option<Vec<Up>>,
    /// Arrival time of the last message in each direction; the next one is not earlier.
    up_last: Ns,
    down_last: Ns,
    stalled_up: Vec<Up>,
    stalled_down: Vec<Down>,
    /// Since when the path is blocked.
    blocked_since: Option<Ns>,
}

/// A message from agent to manager. Heartbeats are left out.
pub(crate) enum Up {
    Statuses(Vec<(String, TaskStatus)>),
    Applied(u64),
    Volumes(Marks),
    /// The node's certificate.
    Tls(Box<Tls>),
    Traffic(Box<TrafficReport>),
    Closed,
}

/// A message from manager to agent.
pub(crate) enum Down {
    /// The complete assignment with its rows. Differences arrive in order, and one that is replaced
    /// while the path is blocked is contained in the next.
    Assignment(Rc<NodeAssignment>, Rc<Rows>),
    /// The roots to trust.
    Trust(Vec<String>),
    /// The role for its certificate.
    Role(Role),
    /// The root for its certificate.
    Renew(String),
    Closed,
}

impl Up {
    pub(crate) fn digest(&self) -> u64 {
        match self {
            Up::Statuses(statuses) => {
                statuses.iter().map(|(_, s)| u64::from(s.state as u16)).sum::<u64>() << 2
            }
            Up::Applied(generation) => generation << 2 | 1,
            Up::Tls(tls) => (tls.trust.len() as u64) << 2 | 3,
            Up::Traffic(report) => report.traffic.services.len() as u64,
            Up::Volumes(marks) => marks.len() as u64,
            Up::Closed => 2,
        }
    }
}

impl Down {
    pub(crate) fn digest(&self) -> u64 {
        match self {
            Down::Assignment(a, _) => a.generation << 8 | a.tasks.len() as u64,
            Down::Trust(roots) => roots.len() as u64,
            Down::Role(role) => *role as u64,
            Down::Renew(_) => 3,
            Down::Closed => 0,
        }
    }
}

impl Conn {
    pub(crate) fn new(agent: usize, manager: usize, agent_boot: u32, manager_boot: u32) -> Conn {
        Conn {
            agent,
            manager,
            agent_boot,
            manager_boot,
            agent_open: true,
            manager_open: true,
            flowing: false,
            subscriber: Subscriber::new(""),
            rows: Rc::default(),
            sent: None,
            applied: 0,
            began: None,
            unread: None,
            roots: None,
            role: None,
            up_last: 0,
            down_last: 0,
            stalled_up: Vec::new(),
            stalled_down: Vec::new(),
            blocked_since: None,
        }
    }
}

impl World {
    /// Whether messages from the agent arrive soon.
    pub(crate) fn flows(&self, id: u64) -> bool {
        self.conns.get(&id).is_some_and(|c| {
            let runs = |host: usize, boot: u32| {
                let host = &self.hosts[host];
                host.up && host.boot == boot && host.paused_until <= self.now
            };
            c.agent_open
                && c.manager_open
                && self.net.clear(c.agent, c.manager)
                && runs(c.agent, c.agent_boot)
                && runs(c.manager, c.manager_boot)
        })
    }

    pub(crate) fn send_up(&mut self, id: u64, message: Up) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (from, to) = (conn.agent, conn.manager);
        let open = self.net.clear(from, to) && self.hosts[to].power;
        let at = self.now + self.net.delay(from, to);
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if !open || !conn.stalled_up.is_empty() {
            return conn.stalled_up.push(message);
        }
        conn.up_last = at.max(conn.up_last);
        let delay = conn.up_last - self.now;
        self.after(delay, Event::Up { conn: id, message });
    }

    pub(crate) fn send_down(&mut self, id: u64, message: Down) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (from, to) = (conn.manager, conn.agent);
        let open = self.net.clear(from, to) && self.hosts[to].power;
        let at = self.now + self.net.delay(from, to);
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if !open || !conn.stalled_down.is_empty() {
            if matches!(message, Down::Assignment(..)) {
                // At most one assignment waits: a slow agent gets only the newest.
                conn.stalled_down.retain(|m| !matches!(m, Down::Assignment(..)));
            }
            return conn.stalled_down.push(message);
        }
        conn.down_last = at.max(conn.down_last);
        let delay = conn.down_last - self.now;
        self.after(delay, Event::Down { conn: id, message });
    }

    /// Paths have changed: stalled connections continue, and newly blocked ones are probed.
    pub(crate) fn handle_path_change(&mut self) {
        let ids: Vec<u64> = self.conns.keys().copied().collect();
        for id in ids {
            let Some(conn) = self.conns.get(&id) else { continue };
            let (a, m) = (conn.agent, conn.manager);
            let open = self.net.clear(a, m) && self.hosts[a].power && self.hosts[m].power;
            let shut = conn.blocked_since.is_some();
            if !open && !shut {
                let timeout = KEEPALIVE + self.rng.below(KEEPALIVE);
                let now = self.now;
                if let Some(conn) = self.conns.get_mut(&id) {
                    conn.blocked_since = Some(now);
                }
                self.after(timeout, Event::Probe { conn: id });
            } else if open && shut {
                self.go_on(id);
            }
        }
        self.update_heartbeats();
        self.contact_followers();
        self.peers.iter_mut().for_each(|peer| peer.has_campaigned = false);
        self.update_election_timers();
    }

    fn go_on(&mut self, id: u64) {
        let Some(conn) = self.conns.get(&id) else { return };
        let (host, stale_agent) = (conn.agent, self.hosts[conn.agent].boot != conn.agent_boot);
        let stale_manager = self.hosts[conn.manager].boot != conn.manager_boot;
        if stale_agent || stale_manager {
            // The host does not know the connection any more, so the next probe closes it.
            self.close_manager_side(id);
            self.agent_lost_session(host, id);
            self.conns.remove(&id);
            return;
        }
        let pause = self.net.retransmission();
        let at = self.now + pause;
        let Some(conn) = self.conns.get_mut(&id) else { return };
        conn.blocked_since = None;
        (conn.up_last, conn.down_last) = (conn.up_last.max(at), conn.down_last.max(at));
        let (up, down) = (mem::take(&mut conn.stalled_up), mem::take(&mut conn.stalled_down));
        up.into_iter().for_each(|message| self.send_up(id, message));
        down.into_iter().for_each(|message| self.send_down(id, message));
    }

    /// The path was blocked for longer than the keep-alive timeout: both ends close the connection.
    pub(crate) fn probe(&mut self, id: u64) {
        let Some(conn) = self.conns.get(&id) else { return };
        let Some(since) = conn.blocked_since else { return };
        let left = (since + KEEPALIVE).saturating_sub(self.now);
        if left > 0 {
            return self.after(left, Event::Probe { conn: id });
        }
        let host = conn.agent;
        self.close_manager_side(id);
        self.agent_lost_session(host, id);
        self.conns.remove(&id);
    }

    /// Removes a connection that is closed at both ends.
    pub(crate) fn forget_conn(&mut self, id: u64) {
        if self.conns.get(&id).is_some_and(|c| !c.agent_open && !c.manager_open) {
            self.conns.remove(&id);
        }
    }
}
