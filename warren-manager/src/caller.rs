//! The caller of an API request: handlers check it, and changes record it as their actor.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::Request;
use tonic::Status;
use warren_connections::client;
use warren_pki::Role;

use crate::{
    clock::Timestamp,
    ids::{NodeId, OperatorId},
    state::{Actor, Grant, Operator, SESSION_PREFIX, State},
};

/// Id of callers at a manager's Unix socket. No operator has this id.
pub(crate) const ROOT: &str = "root";

/// Why a call of a former member is ended.
pub(crate) const REMOVED: &str = "you were removed from this cluster";

/// Refuses a session that has expired, or was ended.
pub(crate) fn session_ended() -> Status {
    Status::unauthenticated("the session has ended: sign in again")
}

/// Explains why the token and the certificates of an expired operator are refused.
pub(crate) fn expired(Operator { name, .. }: &Operator) -> String {
    format!("the access of operator {name} has expired: ask an admin for a new token")
}

/// The caller of an API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The caller's role; `None` for a TLS client without a certificate.
    pub role: Option<Role>,
    /// The member's id; [`ROOT`] at the socket.
    pub id: String,
    /// The operator's name; for other callers the same as `id`.
    pub name: String,
    /// The client's `IP:PORT`; any other text for callers at the socket.
    pub address: String,
    /// The operator's permissions when the call began. It does not restrict other callers: their `role` does.
    pub grant: Grant,
    /// Whether it is a session of the shared web UI, which may do only what a page may.
    pub is_page: bool,
}

tokio::task_local! {
    static CURRENT: Caller;
}

/// Marks a request as root's, for callers within the process, which do not pass through `Front`.
#[must_use]
pub fn as_root<B>(mut request: Request<B>) -> Request<B> {
    let root = || ROOT.to_owned();
    request.extensions_mut().insert(Caller {
        role: Some(Role::Admin),
        id: root(),
        name: root(),
        address: String::new(),
        grant: Grant::ADMIN,
        is_page: false,
    });
    request
}

impl Caller {
    /// Returns the caller of the request that the current task handles, if any.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Runs `answer` with this caller as [`Self::current`].
    pub(crate) async fn during<F: Future>(self, answer: F) -> F::Output {
        CURRENT.scope(self, answer).await
    }

    /// Returns a request's caller. Fails if it has none because it did not pass through `Front`.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Result<&Self, Status> {
        let caller = request.extensions().get::<Self>();
        caller.ok_or_else(|| Status::permission_denied("the caller is not known"))
    }

    /// Returns the caller as the actor of a change.
    pub(crate) fn actor(&self) -> Actor {
        let role = match self.role {
            Some(Role::Admin) => self.grant.role.to_string(),
            role => role.map_or("", Role::name).to_owned(),
        };
        Actor { id: self.name.clone(), role, address: self.address.clone() }
    }

    pub(crate) fn new(state: &State, role: Option<Role>, id: &str, address: String) -> Self {
        let operator = (role == Some(Role::Admin)).then(|| state.operator(&OperatorId::from(id))).flatten();
        let name = operator.map_or(id, |operator| &operator.name).to_owned();
        let grant = operator.map_or(Grant::ADMIN, |operator| operator.grant.clone());
        Self { role, id: id.to_owned(), name, address, grant, is_page: operator.is_some_and(|it| it.is_page()) }
    }

    /// Whether the current task handles a request of a page's session.
    pub(crate) fn is_current_a_page() -> bool {
        CURRENT.try_with(|caller| caller.is_page).unwrap_or(false)
    }

    /// Whether this is an operator with a certificate.
    pub(crate) fn is_operator(&self) -> bool {
        self.role == Some(Role::Admin) && !self.is_root()
    }

    /// Checks that an operator still has the permissions with which the call began. Returns when they expire.
    ///
    /// # Errors
    ///
    /// If the operator was removed, has expired, or has another grant.
    pub(crate) fn check_grant(&self, state: &State, now: Timestamp) -> Result<Option<Timestamp>, Status> {
        if !self.is_operator() {
            return Ok(None);
        }
        let operator = state.operator(&OperatorId::from(self.id.as_str()));
        if self.id.starts_with(SESSION_PREFIX) && operator.is_none_or(|session| session.has_expired(now)) {
            return Err(session_ended());
        }
        let why = match operator {
            None => REMOVED.to_owned(),
            Some(operator) if operator.has_expired(now) => expired(operator),
            Some(operator) if operator.grant != self.grant => format!("your role was changed to {}", operator.grant),
            Some(operator) => return Ok(operator.expires_at),
        };
        Err(Status::permission_denied(why))
    }

    /// Whether this is root at a manager's socket.
    pub(crate) fn is_root(&self) -> bool {
        (self.role, self.id.as_str()) == (Some(Role::Admin), ROOT)
    }

    /// Returns the client's IP address; `None` at a socket.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        self.address.parse().ok().map(|address: SocketAddr| address.ip().to_canonical())
    }

    /// Returns the address by which connection limits identify the client.
    pub(crate) fn client(&self) -> IpAddr {
        self.ip().map_or(Ipv4Addr::UNSPECIFIED.into(), client)
    }

    /// Whether the caller's machine may have this address: the call comes from there, or from a manager's machine.
    pub(crate) fn may_be_at(&self, address: IpAddr) -> bool {
        self.ip().is_none_or(|ip| ip == address || ip.is_loopback())
    }

    pub(crate) fn to_header(&self) -> String {
        format!("{}|{}|{}", self.role.map_or("", Role::name), self.id, self.address)
    }

    pub(crate) fn from_header(state: &State, text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '|');
        let (role, id, address) = (parts.next()?, parts.next()?, parts.next()?);
        let role = if role.is_empty() { None } else { Some(role.parse().ok()?) };
        Some(Self::new(state, role, id, address.to_owned()))
    }

    /// Checks that the caller is this node, or root (the agent on a manager's machine calls as root).
    ///
    /// # Errors
    ///
    /// If the caller is neither.
    pub(crate) fn check_node(&self, node: &NodeId) -> Result<(), Status> {
        match self.role {
            _ if self.is_root() => Ok(()),
            Some(Role::Worker) if self.id == node.as_str() => Ok(()),
            _ => Err(Status::permission_denied(format!("{} may not act for node {node}", self.name))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_without_an_identified_caller_is_rejected() {
        let refused = Caller::of(&tonic::Request::new(())).expect_err("nobody calls");
        assert_eq!(refused.code(), tonic::Code::PermissionDenied);
        let root = as_root(Request::new(()));
        let mut request = tonic::Request::new(());
        request.extensions_mut().insert(root.extensions().get::<Caller>().expect("a caller").clone());
        assert!(Caller::of(&request).expect("root calls").is_root());
    }
}
