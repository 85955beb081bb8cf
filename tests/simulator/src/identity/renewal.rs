//! A node's part: renewal of its certificate, and its trusted roots.
use super::{Issued, NodeIdentity, Tls, due};
use crate::{
    event::Event,
    node::Up,
    time::{Ns, SEC},
    world::World,
};
use shoal_model::{Role, Timestamp};

/// Pauses after failures. The product always pauses for a second; doubling costs less when a node
/// is isolated for hours.
pub(super) const FIRST_PAUSE: Ns = SEC;
const LAST_PAUSE: Ns = 30 * SEC;
/// Time until a node notices that its clock was set.
const CLOCK_CHECK: Ns = 5 * SEC;
/// Timeout of a certificate request (`control/node/agent/src/join.rs`).
const CERTIFICATE_TIMEOUT: Ns = 20 * SEC;

impl NodeIdentity {
    fn misses_its_role(&self) -> bool {
        let has = self.tls.as_ref().map(|tls| tls.certificate.role);
        self.role.is_some_and(|role| has.is_some_and(|has| has != role))
    }
}

impl World {
    /// The daemon starts and reads its certificate from disk.
    pub(crate) fn start_node_identity(&mut self, host: usize) {
        let Some(node_identity) = self.node_identity(host) else { return };
        let timer = node_identity.timer;
        let former = node_identity.former.take();
        *node_identity =
            NodeIdentity { timer, former, ..NodeIdentity::of(node_identity.tls.take()) };
        self.arm(host);
    }

    /// The host becomes another node without a certificate.
    pub(crate) fn forget_identity(&mut self, host: usize) {
        let Some(node_identity) = self.node_identity(host) else { return };
        *node_identity = NodeIdentity { timer: node_identity.timer + 1, ..NodeIdentity::of(None) };
    }

    /// Sets the timer for the renewal by the host's clock. Call it after a change of either.
    pub(crate) fn arm(&mut self, host: usize) {
        let (now, boot) = (self.wall(host), self.hosts[host].boot);
        let is_misdated = self.is_misdated(host);
        let Some(node_identity) = self.node_identity(host).filter(|k| k.tls.is_some()) else {
            return;
        };
        node_identity.timer += 1;
        let (timer, left) = (node_identity.timer, node_identity.renewal.since(now));
        let left = if is_misdated { CLOCK_CHECK } else { crate::time::ns(left) };
        self.after(left, Event::Renew { host, boot, timer });
    }

    pub(crate) fn renewal_due(&mut self, host: usize, timer: u64) {
        let now = self.wall(host);
        let is_misdated = self.is_misdated(host);
        let Some(node_identity) = self.node_identity(host).filter(|k| k.timer == timer) else {
            return;
        };
        if node_identity.asking {
            // The manager did not answer in time.
            node_identity.asking = false;
            return self.ask_later(host);
        }
        if now < node_identity.renewal && !is_misdated {
            return self.arm(host);
        }
        match self.self_signed(host) {
            Some(tls) => self.put_in_force(host, tls),
            None => self.ask_for_certificate(host),
        }
    }

    fn ask_for_certificate(&mut self, host: usize) {
        let (managers, boot) = (self.config.managers, self.hosts[host].boot);
        let Some(node_identity) = self.node_identity(host) else { return };
        // Other managers come first: this host's own may still be starting.
        node_identity.attempts += 1;
        node_identity.asking = true;
        node_identity.timer += 1;
        let (m, timer) = ((host + node_identity.attempts) % managers, node_identity.timer);
        if self.net.clear(host, m) && self.hosts[m].power {
            // TCP and TLS take three one-way delays before the request.
            let delay = (0..4).map(|_| self.net.delay(host, m)).sum();
            self.after(delay, Event::Issue { host, boot, m });
        }
        self.after(CERTIFICATE_TIMEOUT, Event::Renew { host, boot, timer });
    }

    fn ask_later(&mut self, host: usize) {
        let boot = self.hosts[host].boot;
        let Some(node_identity) = self.node_identity(host) else { return };
        node_identity.timer += 1;
        let (timer, pause) = (node_identity.timer, node_identity.pause);
        node_identity.pause = (pause * 2).min(LAST_PAUSE);
        self.after(pause, Event::Renew { host, boot, timer });
    }

    /// Handles the answer to a request for a certificate.
    pub(crate) fn handle_certificate(&mut self, host: usize, issued: Issued) {
        let node = self.agents[host].node_id.clone();
        let Some(node_identity) = self.node_identity(host).filter(|k| k.asking) else { return };
        node_identity.asking = false;
        match issued.0.filter(|tls| tls.certificate.node == node) {
            Some(tls) => {
                node_identity.pause = FIRST_PAUSE;
                self.put_in_force(host, *tls);
            }
            None => self.ask_later(host),
        }
    }

    /// Saves a certificate and uses it for all connections.
    pub(crate) fn put_in_force(&mut self, host: usize, tls: Tls) {
        let Some(node_identity) = self.node_identity(host) else { return };
        node_identity.renewal = due(&tls);
        let before = node_identity.tls.replace(tls);
        if let Some(before) = before.filter(|tls| tls.certificate.role == Role::Manager) {
            node_identity.former = Some(before);
        }
        let misses_its_role = node_identity.misses_its_role();
        self.identity_changed(host);
        self.conform(host);
        if misses_its_role {
            self.renew_now(host);
            self.ask_later(host); // the signer did not know the role yet
        }
    }

    fn renew_now(&mut self, host: usize) {
        if let Some(node_identity) = self.node_identity(host) {
            node_identity.renewal = Timestamp::default();
        }
    }

    /// Handles the node's role, as sent by a manager.
    pub(crate) fn handle_role(&mut self, host: usize, role: Role) {
        let Some(node_identity) = self.node_identity(host) else { return };
        node_identity.role = Some(role);
        if node_identity.misses_its_role() && !node_identity.asking {
            self.renew_now(host);
            self.arm(host);
        }
    }

    fn identity_changed(&mut self, host: usize) {
        self.arm(host);
        self.certificate_ends(host);
        self.report_identity(host);
        self.check_handshakes(host);
    }

    /// Reports the node's present certificate to the manager.
    fn report_identity(&mut self, host: usize) {
        if let (Some(conn), Some(tls)) = (self.agents[host].session(), self.tls(host).cloned()) {
            self.send_up(conn, Up::Tls(Box::new(tls)));
        }
    }

    /// Handles the trusted roots, as sent by a manager.
    pub(crate) fn handle_roots(&mut self, host: usize, roots: Vec<String>) {
        let Some(node_identity) = self.node_identity(host).filter(|_| !roots.is_empty()) else {
            return;
        };
        node_identity.wanted = Some(roots);
        self.conform(host);
    }

    /// Handles a request to renew with this root.
    pub(crate) fn handle_renew_request(&mut self, host: usize, root: &str) {
        // Repeats the report, which may have been lost.
        self.report_identity(host);
        let Some(node_identity) = self.node_identity(host) else { return };
        let has = node_identity.tls.as_ref().is_some_and(|tls| tls.certificate.root == root);
        if !has && !node_identity.asking {
            node_identity.renewal = Timestamp::default();
            self.arm(host);
        }
    }

    /// Trusts the roots that a manager sent. If a renewal is due, it brings them.
    fn conform(&mut self, host: usize) {
        let now = self.wall(host);
        let Some(node_identity) = self.node_identity(host).filter(|k| now < k.renewal) else {
            return;
        };
        let (Some(wanted), Some(tls)) = (&node_identity.wanted, &mut node_identity.tls) else {
            return;
        };
        if *wanted != tls.trust && tls.certificate.chains_to(wanted) {
            tls.trust.clone_from(wanted);
            self.identity_changed(host);
        }
    }
}
