//! What belongs to one connection of a client on the way to the tasks.
//!
//! With NTLM and Negotiate a server may log in the connection, and take all later requests on it for that
//! user's. So from the first sign of them a client has connections of its own, which close with its own.
use super::{Peer, Pool};
use crate::{cores::spelling::Spelling, mesh::Link};
use http::{HeaderName, request::Parts};
use std::{
    cell::{Cell, RefCell},
    net::IpAddr,
    rc::Rc,
};

/// Servers at which one client has connections of its own. Beyond it the oldest are closed.
const MAX_LOGINS: usize = 8;

#[derive(Default)]
pub(crate) struct Session {
    /// Of the present request of HTTP/1.
    spelling: RefCell<Option<Rc<Spelling>>>,
    logins: RefCell<Vec<Login>>,
    visitor: Cell<Option<IpAddr>>,
}

struct Login {
    /// That in which the server was found.
    pool: Rc<Pool>,
    common: Rc<Peer>,
    own: Rc<Peer>,
}

impl Session {
    /// A CDN uses one connection for many visitors, of whom none may get the login of another.
    pub(crate) fn set_visitor(&self, visitor: IpAddr) {
        if self.visitor.replace(Some(visitor)) != Some(visitor) {
            self.logins.take();
        }
    }

    /// Most requests have the spelling of the one before them, which costs no copy.
    pub(crate) fn set_spelling(&self, new: &Spelling) {
        let new = (!new.is_empty()).then_some(new);
        if self.spelling.borrow().as_deref() != new {
            self.spelling.replace(new.cloned().map(Rc::new));
        }
    }

    /// The proxy sets these headers. A server that minds the case must find them, whatever the client sent.
    pub(crate) fn forget_spelling<'a>(&self, names: impl Iterator<Item = &'a HeaderName>) {
        if let Some(spelling) = &mut *self.spelling.borrow_mut() {
            for name in names {
                if let Some(others) = spelling.without(name) {
                    *spelling = Rc::new(others);
                }
            }
        }
    }

    pub(super) fn spelling(&self) -> Option<Rc<Spelling>> {
        self.spelling.borrow().clone()
    }

    /// The server at which a request for this pool goes on with a login, and the pool that has it. One of
    /// the two pools may be a canary's.
    pub(super) fn resume(
        &self,
        pool: &Rc<Pool>,
        link: Option<&Link>,
        head: &Parts,
    ) -> Option<(Rc<Pool>, Rc<Peer>)> {
        let logins = self.logins.borrow();
        logins.iter().rev().filter(|login| !login.common.is_retired()).find_map(|login| {
            let has_it = |pool: &Rc<Pool>| pool.peers.iter().any(|p| Rc::ptr_eq(p, &login.common));
            let pool = match link {
                _ if has_it(pool) => pool.clone(),
                Some(link) => link.renewed(&login.pool, head).filter(has_it)?,
                None => (login.pool.plan.name == pool.plan.name).then(|| login.pool.clone())?,
            };
            Some((pool, login.common.clone()))
        })
    }

    /// The client's own connections to this server, if it has begun a login there.
    pub(super) fn own(&self, common: &Rc<Peer>) -> Option<Rc<Peer>> {
        let logins = self.logins.borrow();
        Some(logins.iter().find(|login| Rc::ptr_eq(&login.common, common))?.own.clone())
    }

    /// The same, and begins one if it has not.
    pub(super) fn log_in(&self, pool: &Rc<Pool>, common: &Rc<Peer>) -> Rc<Peer> {
        self.own(common).unwrap_or_else(|| {
            let (mut logins, own) = (self.logins.borrow_mut(), common.for_one_client());
            logins.retain(|login| !login.common.is_retired());
            if logins.len() == MAX_LOGINS {
                logins.remove(0);
            }
            logins.push(Login { pool: pool.clone(), common: common.clone(), own: own.clone() });
            own
        })
    }
}
