//! Puts the programs of the shortcut on links, and grants it to the connections that they find busy (ADR 70).

use std::{io, panic::resume_unwind, sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::spawn_blocking, time::MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use warren_agent_probes::{Endpoints, LastPacket, LinkKind, Maps, Shortcut, describe};

use super::{
    Network,
    attach::link_name,
    conntrack::missed::{Timeouts, TrackedConnection, Tracking},
    netlink::Filter,
};

/// The most requests that are granted at once, and the pause after each: containers can ask for at most 4,000 a second.
const BATCH: usize = 64;
const PAUSE: Duration = Duration::from_micros(250);

const FILTERS: [Filter; 2] = [Filter::SHORTCUT_TAKE, Filter::SHORTCUT_LEARN];

impl Network {
    /// Takes the programs of the shortcut from the probes, in place of any that an earlier agent has left on containers'
    /// links. Call it once, before containers are attached.
    pub async fn set_shortcut(&self, maps: Option<&Maps>) {
        match maps.map_or(Ok(None), Shortcut::open) {
            Ok(shortcut) => self.changing().shortcut = shortcut.map(Arc::new),
            Err(error) => tracing::warn!(error = describe(&error), "no connection takes the shortcut"),
        }
        let containers = self.changing().connected.clone();
        for container in containers {
            if let Ok(Some(link)) = self.0.netlink.index(&link_name(&container)).await {
                self.replace_shortcut(link, LinkKind::Container).await;
            }
        }
    }

    /// Gives a link the programs, or takes them away if this agent has none.
    pub(super) async fn replace_shortcut(&self, link: u32, kind: LinkKind) {
        let has_programs = self.add_shortcut(link, kind).await;
        if has_programs {
            return;
        }
        for filter in FILTERS {
            if let Err(error) = self.0.netlink.remove_filter(link, filter).await {
                tracing::warn!(link, %error, "connections may still take the shortcut, for at most 1 GiB each");
            }
        }
    }

    /// Gives a link the programs. Returns false if all its packets go the long way.
    pub(super) async fn add_shortcut(&self, link: u32, kind: LinkKind) -> bool {
        let Some(shortcut) = self.changing().shortcut.clone() else { return false };
        for (filter, program) in FILTERS.into_iter().zip(shortcut.filters(kind)) {
            if let Err(error) = self.0.netlink.set_filter(link, filter, program).await {
                tracing::debug!(link, %error, "a link has no shortcut");
                return false;
            }
        }
        true
    }
}

/// Grants the shortcut, and looks after the tracking of the connections that have got it, also from an earlier agent.
pub(super) async fn watch(network: Network, shutdown: CancellationToken) {
    let Some(shortcut) = network.changing().shortcut.clone() else { return };
    let (sender, mut requests) = mpsc::channel(BATCH);
    let source = Arc::clone(&shortcut);
    tokio::spawn(async move {
        if let Err(error) = source.drain_requests(sender).await {
            tracing::warn!(%error, "no connection takes the shortcut");
        }
    });

    let timeouts = Timeouts::read();
    let (mut checks, mut batch) = (tokio::time::interval(timeouts.check_interval()), Vec::new());
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            _ = checks.tick() => run(&shortcut, timeouts, Grants::check_all).await,
            () = network.0.untracked.notified() => checks.reset_immediately(),
            count @ 1.. = requests.recv_many(&mut batch, BATCH) => {
                let batch = std::mem::take(&mut batch);
                run(&shortcut, timeouts, |grants| batch.into_iter().try_for_each(|one| grants.serve(one))).await;
                tokio::time::sleep(PAUSE * count as u32).await;
            }
        }
    }

    // The next agent may be of a release that knows no shortcut. So tracking sees all packets again, with the right timeouts.
    run(&shortcut, timeouts, |grants| {
        grants.shortcut.revoke_all().map_err(io::Error::other)?;
        grants.check_all()
    })
    .await;
}

/// Does blocking work on the grants. After a failure, connections go the long way or keep their grant until the next check.
async fn run(
    shortcut: &Arc<Shortcut>,
    timeouts: Timeouts,
    work: impl FnOnce(&Grants) -> io::Result<()> + Send + 'static,
) {
    let shortcut = Arc::clone(shortcut);
    let done = spawn_blocking(move || work(&Grants { shortcut, tracking: Tracking::open()?, timeouts })).await;
    if let Err(error) = done.unwrap_or_else(|failure| resume_unwind(failure.into_panic())) {
        tracing::debug!(error = describe(&error), "cannot change the grants of the shortcut");
    }
}

/// The programs' grants, and the kernel's entries that must agree with them.
struct Grants {
    shortcut: Arc<Shortcut>,
    tracking: Tracking,
    timeouts: Timeouts,
}

impl Grants {
    /// Grants the shortcut to both directions of a busy connection, once its entry is prepared for missing packets.
    fn serve(&self, direction: Endpoints) -> io::Result<()> {
        if self.shortcut.last_packet(direction) == Some(LastPacket::Reset) {
            return self.check(direction);
        }
        let Some(connection) = self.find(direction)? else { return Ok(()) };
        self.tracking.relax(&connection, None)?;
        connection.directions.into_iter().try_for_each(|one| self.shortcut.grant(one)).map_err(io::Error::other)
    }

    fn check_all(&self) -> io::Result<()> {
        self.shortcut.granted().map_err(io::Error::other)?.into_iter().try_for_each(|direction| self.check(direction))
    }

    /// Corrects the entry of an open connection, and removes what is left of one that has ended.
    fn check(&self, direction: Endpoints) -> io::Result<()> {
        let forget = |direction| self.shortcut.forget(direction).map_err(io::Error::other);
        let Some(connection) = self.find(direction)? else { return forget(direction) };
        match connection.directions.map(|one| self.shortcut.last_packet(one)) {
            [Some(LastPacket::Reset), _] | [_, Some(LastPacket::Reset)] => {
                self.tracking.delete(&connection)?;
                connection.directions.into_iter().try_for_each(forget)
            }
            [Some(LastPacket::Ago(one)), Some(LastPacket::Ago(other))] => {
                self.tracking.relax(&connection, self.timeouts.correction(connection.time_left, one.min(other)))
            }
            // It has missed nothing yet, and may have been reset just before its grant.
            [Some(_), Some(_)] => Ok(()),
            _ => forget(direction),
        }
    }

    fn find(&self, direction: Endpoints) -> io::Result<Option<TrackedConnection>> {
        Ok(self.tracking.find(direction)?.filter(|connection| connection.may_miss_packets))
    }
}
