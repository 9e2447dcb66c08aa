//! Finds the requests that are not answered although their connections stay open.
//!
//! The agent only selects them. A program counts each and marks it in one step, so a killed agent counts none twice.

use std::{collections::HashMap, sync::Arc, time::Duration};

use warren_agent_ebpf::{
    abi::{
        requests::{Requests, SERVED, Socket, protocol},
        tcp::Edge,
    },
    conversation::http2::Session,
};
use warren_measurements::Distribution;

use super::{EXPIRE, EXPIRE_STREAM, IS_QUEUED, RequestMaps, queues};
use crate::{Error, Maps, describe, invoke::Invoker, monotonic_now, tcp::Overdue};

/// Time after which a request is unanswered, unless such waits are usual on its edge.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// Reading a socket takes microseconds, so with this pause for each, all take under 1 % of a core.
const INTERVAL_PER_SOCKET: Duration = Duration::from_millis(1);

/// Counts overdue requests as unanswered, for as long as the probe is up.
pub(crate) async fn count_overdue(maps: Arc<Maps>) {
    let mut sockets = 0;
    while maps.program(EXPIRE).is_some() {
        tokio::time::sleep(MIN_INTERVAL.max(INTERVAL_PER_SOCKET * sockets)).await;
        let maps = Arc::clone(&maps);
        match tokio::task::spawn_blocking(move || expire(&maps, monotonic_now())).await {
            Ok(Ok(listed)) => sockets = listed as u32,
            Ok(Err(error)) => tracing::warn!(error = describe(&error), "unanswered requests could not be counted"),
            Err(_) => return,
        }
    }
}

/// Removes the sockets whose end the programs have missed.
pub(crate) fn remove_closed(maps: &Maps) -> Result<(), Error> {
    const NO_REQUEST: u64 = 0;
    let Some(program) = Invoker::open(maps, EXPIRE)? else { return Ok(()) };
    let sockets = RequestMaps::open(maps.directory())?.list_sockets();
    sockets.into_keys().try_for_each(|cookie| program.run([cookie, NO_REQUEST]))
}

/// Counts the requests that are overdue at `now`, and returns the number of all sockets and streams.
fn expire(maps: &Maps, now: Duration) -> Result<usize, Error> {
    let Some(program) = Invoker::open(maps, EXPIRE)? else { return Ok(0) };
    let stream_program = Invoker::open(maps, EXPIRE_STREAM)?;
    let mut requests = RequestMaps::open(maps.directory())?;
    // Sessions first: one that is closed by now gets no more streams.
    let sessions = requests.list_sessions();
    let streams = requests.list_streams();
    let sockets = requests.list_sockets();

    let mut timeouts = HashMap::new();
    let mut is_late = |socket: &Socket, asked_ns| {
        let of_edge = || timeout(&requests.by_edge.get(&socket.edge, 0).unwrap_or(Requests::NONE));
        Duration::from_nanos(asked_ns) + *timeouts.entry(socket.edge).or_insert_with(of_edge) < now
    };
    // However long the polls of a server take, a request that it has not accepted is none.
    let queue_program = Invoker::open(maps, IS_QUEUED)?;
    let is_stuck_in_queue = |cookie, asked_ns| match &queue_program {
        Some(is_queued) if Duration::from_nanos(asked_ns) + MIN_TIMEOUT < now => is_queued.ask([cookie, 0]),
        _ => Ok(false),
    };
    for (cookie, socket) in sockets.iter().filter(|(_, socket)| socket.conversation.is_pending()) {
        let asked_ns = socket.conversation.asked_ns;
        if is_late(socket, asked_ns) || (socket.edge.kind == SERVED && is_stuck_in_queue(*cookie, asked_ns)?) {
            program.run([*cookie, asked_ns])?;
        }
    }

    let mut overdue = still_awaited(sockets.values(), now);
    for (key, stream) in &streams {
        let Some(stream_program) = &stream_program else {
            // Earlier programs have left it, and the current ones do not follow streams. It may be gone already.
            let _ = requests.streams.remove(key);
            continue;
        };
        let socket = sockets.get(&key.cookie);
        let is_due = match (sessions.get(&key.cookie), socket) {
            (Some(session), Some(socket)) => {
                session.is_closed != 0
                    || ((stream.can_expire() || session.may_have_missed(stream)) && is_late(socket, stream.asked_ns))
            }
            _ => Duration::from_nanos(stream.asked_ns) + MIN_TIMEOUT < now,
        };
        if is_due {
            stream_program.run([key.cookie, key.id])?;
        } else if let Some(socket) = socket.filter(|_| stream.is_overdue(now.as_nanos() as u64)) {
            overdue.entry(socket.edge).or_default()[usize::from(protocol::HTTP2)] += 1;
        }
    }
    remove_ended(&mut requests, &sessions);

    let accept_waits = queues::longest_waits(maps, &sockets, now)?;
    let mut open = HashMap::new();
    for socket in sockets.values().filter(|socket| socket.edge.kind != SERVED) {
        *open.entry(socket.edge).or_default() += 1;
    }
    let mut exported = maps.tcp_exported.lock();
    exported.overdue = overdue;
    exported.open = open;
    exported.accept_waits = accept_waits;
    Ok(sockets.len() + streams.len())
}

/// Removes the sockets that were kept for their streams, and the sessions without a socket. Each may be gone already.
fn remove_ended(requests: &mut RequestMaps, sessions: &HashMap<u64, Session>) {
    for (cookie, session) in sessions {
        if session.is_closed != 0 {
            let _ = requests.sockets.remove(cookie);
        }
        if requests.sockets.get(cookie, 0).is_err() {
            let _ = requests.sessions.remove(cookie);
        }
    }
}

/// Returns how many overdue requests the clients of each edge still wait for.
fn still_awaited<'a>(sockets: impl Iterator<Item = &'a Socket>, now: Duration) -> HashMap<Edge, Overdue> {
    /// Under TLS, an older one is more likely the last message on a stream.
    const MAX_TLS_AGE: Duration = Duration::from_secs(300);
    let mut counts = HashMap::<_, Overdue>::new();
    for Socket { edge, conversation, .. } in sockets.filter(|socket| socket.edge.kind != SERVED) {
        let is_recent = now < Duration::from_nanos(conversation.began_ns) + MAX_TLS_AGE;
        let is_request =
            protocol::is_readable(conversation.protocol) || (conversation.protocol == protocol::TLS && is_recent);
        if is_request
            && conversation.is_in_flight()
            && !conversation.is_pending()
            && let Some(count) = counts.entry(*edge).or_default().get_mut(usize::from(conversation.protocol))
        {
            *count += 1;
        }
    }
    counts
}

/// Returns the timeout for an edge with this past. Late responses are timed too, so it learns of long polls.
fn timeout(past: &Requests) -> Duration {
    let usual = Distribution::from(&past.durations).quantile(0.99).unwrap_or(0.0);
    MIN_TIMEOUT.max(Duration::from_secs_f64(2.0 * usual))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_polls_raise_the_timeout_and_one_slow_request_does_not() {
        let mut past = Requests::NONE;
        past.durations.observe(25_000_000_000);
        assert_eq!(timeout(&past).as_secs(), 53);
        (0..200).for_each(|_| past.durations.observe(1_000_000));
        assert_eq!(timeout(&past), MIN_TIMEOUT);
    }
}
