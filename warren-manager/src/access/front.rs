//! Middleware in front of the API: identifies the caller, checks its permissions and decides whether the leader must
//! answer.
//!
//! Any manager accepts any call. Calls that only the leader can answer are forwarded to it with the caller's identity,
//! as raw bytes and as they arrive, streams included, so followers need not understand them.

mod redaction;
mod refusals;
mod until;

use std::{
    future,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::sync::watch;
use tonic::{
    Code, Status,
    body::Body,
    transport::{Channel, server::UdsConnectInfo},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tower::{Layer, Service, ServiceExt as _};
use warren_connections::Connections;
use warren_pki::{Identity, Peer, Role};
use warren_proto::{
    Method,
    details::Details,
    v1::{self, Access, Cause},
};
use warren_raft::Node;

use super::disclosure;
use crate::{
    caller::{Caller, REMOVED, ROOT, session_ended},
    clock::{Environment as _, System},
    ids::{NodeId, OperatorId},
    peers::Peers,
    state::{OperatorRole, SESSION_PREFIX, State},
    telemetry::leads,
};
use redaction::redacted;
use until::until_over;

/// Header with the original caller's identity, set when a manager forwards a call to another.
const CALLER: &str = "warren-caller";
/// How long a follower waits for the leader's answer before it checks whether another one was elected.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a call waits for a leader, unless elections may take longer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a follower waits to learn of a member that the leader has just admitted.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits for clients without a certificate: concurrent calls in total and per client, and the timeout of a call. When
/// a concurrency limit is exceeded, an old call is ended in favour of the new one.
const MAX_ANONYMOUS: usize = 256;
const MAX_ANONYMOUS_PER_CLIENT: usize = 16;
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay between a change of the state and the check whether open streams belong to removed members.
const MEMBERS_CHECK_DELAY: Duration = Duration::from_secs(1);

/// Methods with which a caller may remove itself. These calls end by themselves and are never cut off: their
/// handlers check the caller again.
const REMOVALS: [&str; 3] = ["/warren.v1.Cluster/RemoveManager", "/warren.v1.Operators/DeleteOperator", SIGN_OUT];

const SIGN_OUT: &str = "/warren.v1.SignIn/SignOut";

/// Checks that a caller may call a method.
fn authorize(caller: &Caller, path: &str) -> Result<(), Status> {
    if !may(caller, path) {
        return Err(match caller.role {
            None => Status::unauthenticated("this needs a client certificate of the cluster"),
            Some(_) => Status::permission_denied(format!("the role {} may not call this", caller.actor().role)),
        });
    }
    // Its certificate is in the hands of a node, and of a browser.
    if caller.is_page && path != SIGN_OUT && !Method::of(path).is_some_and(Method::is_for_pages) {
        return Err(Status::permission_denied(format!("the web UI cannot call {path}: use the command line")));
    }
    if caller.grant.is_admin() || path.starts_with("/grpc.") {
        return Ok(());
    }
    let method = Method::of(path).ok_or_else(|| Status::unimplemented("this manager does not know the method"))?;
    match OperatorRole::from_proto(method.role) {
        Some(needed) if caller.grant.role < needed => Err(refusals::needs_role(caller.grant.role, needed, path)),
        _ => Ok(()),
    }
}

/// Whether a method is for this kind of caller. Unknown methods are for operators, and fail with `Unimplemented`.
fn may(caller: &Caller, path: &str) -> bool {
    let role = caller.role;
    let access = match path {
        "/grpc.health.v1.Health/Check" => Access::Anyone,
        _ if path.starts_with("/grpc.health.v1.Health/") => Access::Members,
        _ if path.starts_with("/grpc.reflection.v1.ServerReflection/") => Access::Members,
        _ => Method::of(path).map_or(Access::Operators, |method| method.access),
    };
    match access {
        Access::Anyone => true,
        Access::Members => role.is_some(),
        Access::Managers => role == Some(Role::Manager),
        Access::Workers => role == Some(Role::Worker) || caller.is_root(),
        Access::Operators | Access::Unspecified => role == Some(Role::Admin),
    }
}

/// Whether every manager answers this method itself, without the leader.
fn is_local(path: &str) -> bool {
    path.starts_with("/grpc.") || Method::of(path).is_some_and(|method| method.local)
}

/// Whether a method streams volumes or blobs. It is forwarded on a connection of its own: a slow reader would use up
/// the flow control window of the shared one, and so stall all other calls.
fn is_bulk(path: &str) -> bool {
    path.starts_with("/warren.v1.VolumeTransfers/")
        || matches!(path, "/warren.v1.Dispatcher/ServeTransfer" | "/warren.v1.Blobs/PushBlob")
}

/// Whether another manager forwarded this request.
pub(crate) fn is_forwarded<B>(request: &Request<B>) -> bool {
    let identity = request.extensions().get::<Peer>().and_then(|peer| peer.identity.as_ref());
    identity.is_some_and(|identity| identity.role == Role::Manager) && request.headers().contains_key(CALLER)
}

/// Whether a certificate's owner is still a member of the cluster.
fn is_member(state: &State, role: Role, id: &str) -> bool {
    match role {
        // A manager that has just joined has no state yet and learns the members from the other managers.
        Role::Manager if state.cluster().is_none() => true,
        Role::Manager => id.parse().is_ok_and(|id| state.manager(id).is_some()),
        Role::Worker => state.is_admitted(&NodeId::from(id)),
        Role::Admin => state.operator(&OperatorId::from(id)).is_some_and(|operator| operator.invited_until().is_none()),
    }
}

/// Middleware that authenticates, authorises and forwards calls before they reach the API.
#[derive(Clone, Debug)]
pub(crate) struct Front {
    raft: Node,
    state: watch::Receiver<State>,
    members: watch::Receiver<()>,
    peers: Peers,
    anonymous_calls: Connections<IpAddr>,
}

impl Front {
    pub(crate) fn new(raft: Node, state: watch::Receiver<State>, peers: Peers) -> Self {
        let members = follow_members(state.clone());
        Self { raft, state, members, peers, anonymous_calls: Connections::new(MAX_ANONYMOUS, MAX_ANONYMOUS_PER_CLIENT) }
    }

    /// Whether a manager that this follower's state does not contain may have been admitted since. It may be the
    /// leader, so its Raft messages must be accepted: they bring the newer state.
    fn may_be_newly_admitted(&self, state: &State, identity: &Identity, path: &str) -> bool {
        path.starts_with("/warren.v1.Raft/")
            && identity.role == Role::Manager
            && !self.raft.status().is_leader
            && identity.id.parse().is_ok_and(|id: u64| id >= state.next_manager())
    }

    /// Waits up to `MEMBER_TIMEOUT` for a member that is not in this follower's state yet: the leader may have just
    /// admitted it.
    async fn wait_for_member(&self, extensions: &http::Extensions) {
        let identity = extensions.get::<Peer>().and_then(|peer| peer.identity.as_ref());
        let Some(Identity { role: role @ (Role::Worker | Role::Admin), id, .. }) = identity else { return };
        if !self.raft.status().is_leader {
            let mut state = self.state.clone();
            let known = state.wait_for(|state| is_member(state, *role, id));
            // After the timeout, the caller is treated as unknown.
            let _ = tokio::time::timeout(MEMBER_TIMEOUT, known).await;
        }
    }

    /// Returns the caller, and whether another manager forwarded the call.
    fn caller(&self, path: &str, extensions: &http::Extensions, headers: &HeaderMap) -> Result<(Caller, bool), Status> {
        if let Some(socket) = extensions.get::<UdsConnectInfo>() {
            // Only root may use the socket. Its permissions should ensure this, but root may have relaxed them. The
            // user that runs the manager is allowed as well, because it controls the manager anyway.
            let own = rustix::process::geteuid().as_raw();
            if socket.peer_cred.is_none_or(|credentials| ![0, own].contains(&credentials.uid())) {
                return Err(Status::permission_denied("only root may use this socket"));
            }
            let own = self.raft.status().id;
            let state = self.state.borrow();
            let hostname = state.manager(own).map(|manager| manager.hostname.clone());
            let address =
                hostname.map_or_else(|| "this machine".to_owned(), |hostname| format!("the socket of {hostname}"));
            return Ok((Caller::new(&state, Some(Role::Admin), ROOT, address), false));
        }
        let peer = extensions.get::<Peer>().ok_or_else(|| Status::unauthenticated("the caller is not known"))?;
        let address = peer.address.to_string();
        let state = self.state.borrow();
        let Some(identity) = &peer.identity else { return Ok((Caller::new(&state, None, "", address), false)) };
        if !is_member(&state, identity.role, &identity.id) && !self.may_be_newly_admitted(&state, identity, path) {
            // A node that receives this error deletes its secrets, so only the leader may return it.
            if identity.role == Role::Worker && !leads(&self.raft.status()) {
                return Err(Status::unavailable(format!(
                    "{identity} is not in this follower's state; only the leader can tell whether it is a member"
                )));
            }
            return Err(refusals::not_a_member(identity.role, &identity.id));
        }
        if identity.role == Role::Manager
            && let Some(passed_on) = headers.get(CALLER)
        {
            let caller = passed_on.to_str().ok().and_then(|text| Caller::from_header(&state, text));
            let caller = caller.ok_or_else(|| Status::internal("a manager forwarded a call without its caller"))?;
            // The forwarding manager may not have received the caller's removal yet.
            if let Some(role) = caller.role
                && !caller.is_root()
                && !is_member(&state, role, &caller.id)
            {
                return Err(refusals::not_a_member(role, &caller.id));
            }
            return Ok((caller, true));
        }
        Ok((Caller::new(&state, Some(identity.role), &identity.id, address), false))
    }

    /// Resolves, with the status to send, when a call must be cut off: its caller was removed, has lost its grant, or
    /// has exceeded a limit for clients without a certificate. `None` for calls that are never cut off.
    fn over(&self, caller: &Caller, extensions: &http::Extensions, path: &str) -> Option<BoxFuture<'static, Status>> {
        if path.starts_with("/warren.v1.Raft/") || caller.is_root() && extensions.get::<Peer>().is_none() {
            return None;
        }
        // A caller that removes itself, or the manager that it is connected to, must still receive the response.
        if caller.role.is_some() && REMOVALS.contains(&path) {
            return None;
        }
        if caller.role.is_none() {
            let permit = self.anonymous_calls.enter(caller.client());
            return Some(Box::pin(async move {
                tokio::select! {
                    () = tokio::time::sleep(ANONYMOUS_TIMEOUT) => {
                        let seconds = ANONYMOUS_TIMEOUT.as_secs();
                        Status::deadline_exceeded(format!("calls without a client certificate must end within {seconds} s"))
                    }
                    () = permit.evicted() => {
                        Status::resource_exhausted("too many calls without a client certificate: try again")
                    }
                }
            }));
        }
        // The forwarding manager must remain a member as well, for as long as the call lasts.
        let connected = extensions.get::<Peer>().and_then(|peer| peer.identity.as_ref());
        let connected = connected.map(|identity| (identity.role, identity.id.clone()));
        let own = caller.role.filter(|_| !caller.is_root()).map(|role| (role, caller.id.clone()));
        let removed = self.until_removed(connected.into_iter().chain(own).collect());
        if !caller.is_operator() {
            return Some(removed);
        }
        let either = futures::future::select(removed, self.until_grant_ends(caller.clone()));
        Some(Box::pin(async move { either.await.factor_first().0 }))
    }

    /// Resolves when an operator's grant changes or expires.
    fn until_grant_ends(&self, caller: Caller) -> BoxFuture<'static, Status> {
        let (state, mut members) = (self.state.clone(), self.members.clone());
        Box::pin(async move {
            loop {
                members.mark_unchanged();
                let now = System.now();
                let checked = caller.check_grant(&state.borrow(), now);
                let left = match checked {
                    Ok(expiry) => expiry.map_or(Duration::MAX, |at| at.since(now)),
                    Err(status) => return status,
                };
                tokio::select! {
                    Ok(()) = members.changed() => {}
                    () = tokio::time::sleep(left) => {}
                }
            }
        })
    }

    /// Resolves when one of the callers is no longer a member. There are thousands of sessions, so they share one watch
    /// of the members instead of each having a timer or checking every change of the state.
    fn until_removed(&self, callers: Vec<(Role, String)>) -> BoxFuture<'static, Status> {
        let (state, mut members) = (self.state.clone(), self.members.clone());
        Box::pin(async move {
            loop {
                members.mark_unchanged();
                let is_in = |(role, id): &(Role, String)| is_member(&state.borrow(), *role, id);
                match callers.iter().find(|caller| !is_in(caller)) {
                    Some((_, id)) if id.starts_with(SESSION_PREFIX) => return session_ended(),
                    Some(_) => return Status::permission_denied(REMOVED),
                    None => {}
                }
                if members.changed().await.is_err() {
                    // The manager is shutting down, which ends all calls.
                    return future::pending().await;
                }
            }
        })
    }

    /// Returns a channel to a leader that answers; `None` if this manager leads. Waits for an election.
    async fn leader(&self, is_bulk: bool) -> Result<Option<Channel>, Status> {
        let connect = if is_bulk { Peers::unshared_channel } else { Peers::channel };
        let deadline = tokio::time::Instant::now() + self.raft.election_time().max(LEADER_TIMEOUT);
        while tokio::time::Instant::now() < deadline {
            let status = self.raft.status();
            if let Some(cause) = &status.failure {
                let why =
                    format!("manager {} has stopped, and restarts when its disk can be written: {cause}", status.id);
                return Err(Details::from(Cause::NoLeader).status(Code::Unavailable, &why));
            }
            if status.is_leader {
                return Ok(None);
            }
            let leader =
                status.members.iter().find(|member| Some(member.id) == status.leader && member.id != status.id);
            if let Some(leader) = leader {
                let channel = connect(&self.peers, &self.raft.address_of(leader))
                    .map_err(|error| Status::internal(error.to_string()))?;
                // A follower keeps a dead leader until the election, and a forwarded call cannot be repeated.
                let replaced = async {
                    while self.raft.status().leader == status.leader {
                        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
                    }
                };
                tokio::select! {
                    biased;
                    is_there = answers(channel.clone()) => if is_there { return Ok(Some(channel)) },
                    () = replaced => continue,
                }
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
        let why = "the cluster has no leader: no majority of the managers can be reached";
        Err(Details::from(Cause::NoLeader).status(Code::Unavailable, why))
    }
}

/// Whether a manager answers within `PING_TIMEOUT`, even if with a refusal.
async fn answers(manager: Channel) -> bool {
    let mut client = HealthClient::new(manager);
    match tokio::time::timeout(PING_TIMEOUT, client.check(HealthCheckRequest::default())).await {
        Ok(Ok(_)) => true,
        // Only a status that stands for a broken connection has a source.
        Ok(Err(status)) => std::error::Error::source(&status).is_none(),
        Err(_) => false,
    }
}

/// Returns a watch that is notified `MEMBERS_CHECK_DELAY` after the cluster's members have changed. Its task ends when
/// the state or all receivers are dropped.
fn follow_members(mut state: watch::Receiver<State>) -> watch::Receiver<()> {
    let (sender, receiver) = watch::channel(());
    let mut known = state.borrow_and_update().clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                () = sender.closed() => return,
            }
            tokio::time::sleep(MEMBERS_CHECK_DELAY).await;
            let now = state.borrow_and_update().clone();
            if !now.has_members_of(&known) {
                sender.send_replace(());
            }
            known = now;
        }
    });
    receiver
}

impl<S> Layer<S> for Front {
    type Service = Fronted<S>;

    fn layer(&self, inner: S) -> Fronted<S> {
        Fronted { inner, front: self.clone() }
    }
}

/// An API service behind a [`Front`].
#[derive(Clone, Debug)]
pub(crate) struct Fronted<S> {
    inner: S,
    front: Front,
}

impl<S> Service<Request<Body>> for Fronted<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        // `poll_ready` was called on the original, so the original must serve this request, not the clone.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let front = self.front.clone();
        Box::pin(async move {
            front.wait_for_member(request.extensions()).await;
            let (caller, passed_on) = match front.caller(request.uri().path(), request.extensions(), request.headers())
            {
                Ok(found) => found,
                Err(status) => return Ok(status.into_http()),
            };
            let path = request.uri().path();
            let granted = caller.check_grant(&front.state.borrow(), System.now());
            if let Err(status) = granted.and_then(|_| authorize(&caller, path)) {
                return Ok(status.into_http());
            }
            let redact = disclosure::redactor(&caller, path, request.headers());
            let (over, is_local) = (front.over(&caller, request.extensions(), path), is_local(path));
            let is_bulk = is_bulk(path);
            let answer = async {
                let leader = if is_local { Ok(None) } else { front.leader(is_bulk).await };
                Ok(match leader {
                    Ok(None) => {
                        request.extensions_mut().insert(caller.clone());
                        let response = caller.during(inner.call(request)).await?;
                        match redact {
                            Some(redact) => redacted(redact, response),
                            None => response,
                        }
                    }
                    // Two managers with each other as the leader would forward the call forever.
                    Ok(Some(_)) if passed_on => {
                        Details::from(Cause::NotLeader).status(Code::Unavailable, "the leader has changed").into_http()
                    }
                    Ok(Some(leader)) => {
                        forward_call(leader, request, &caller).await.unwrap_or_else(|status| status.into_http())
                    }
                    Err(status) => status.into_http(),
                })
            };
            let Some(mut over) = over else { return answer.await };
            tokio::select! {
                answered = answer => answered.map(|response| until_over(over, response)),
                why = &mut over => Ok(why.into_http()),
            }
        })
    }
}

async fn forward_call(
    mut leader: Channel,
    mut request: Request<Body>,
    caller: &Caller,
) -> Result<Response<Body>, Status> {
    let header =
        HeaderValue::try_from(caller.to_header()).map_err(|_| Status::internal("the caller cannot be encoded"))?;
    request.headers_mut().insert(CALLER, header);
    request.extensions_mut().clear();
    let may_change = Method::of(request.uri().path()).is_some_and(|method| method.role > v1::OperatorRole::Viewer);
    let unavailable = |_| {
        if may_change {
            let message = "the leader does not answer; if this was a change, it may have been made";
            Details::from(Cause::OutcomeUnknown).status(Code::Unavailable, message)
        } else {
            Status::unavailable("the leader does not answer")
        }
    };
    leader.ready().await.map_err(unavailable)?.call(request).await.map_err(unavailable)
}

#[cfg(test)]
mod tests;
