//! The kernel's part of the shortcut that busy TCP connections take between containers (ADR 70).

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd as _, BorrowedFd},
    path::PathBuf,
    time::Duration,
};

use aya::{
    maps::{Array, MapData, MapError, PerCpuArray, RingBuf},
    programs::ProgramFd,
    util::KernelVersion,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use warren_agent_ebpf::abi::shortcut::{Direction, GRANT_BYTES, Grant, Sightings, Transit};

use super::{
    Error, Maps, events,
    pinned::{self, Hash, or_absent, pinned_maps},
    probe::{Hook, Probe, Program},
    sweep,
};

const TAKE: &str = "shortcut_take";
const LEARN: &str = "shortcut_learn";
const LEARN_PEER: &str = "shortcut_learn_peer";
const GRANTS: &str = "SHORTCUT_GRANTS";
const REQUESTS: &str = "SHORTCUT_REQUESTS";

pub(super) const PROBE: Probe = Probe {
    programs: &[
        Program { name: TAKE, hook: Hook::Classifier },
        Program { name: LEARN, hook: Hook::Classifier },
        Program { name: LEARN_PEER, hook: Hook::Classifier },
    ],
    is_enabled: |options| options.signals.shortcut,
    pins: || {
        let requests = pinned::Declaration::<RingBuf<MapData>>::new(REQUESTS).pin;
        ShortcutMaps::pins().into_iter().chain([requests]).collect()
    },
    ..Probe::optional("shortcut")
};

pinned_maps! {
    /// The maps of the shortcut's programs, but for their ring buffer.
    struct ShortcutMaps {
        grants: Hash<Direction, Grant> = "SHORTCUT_GRANTS".copied(),
        _sightings: Array<MapData, Sightings> = "SHORTCUT_SIGHTINGS",
        transit: PerCpuArray<MapData, Transit> = "SHORTCUT_TRANSIT",
    }
}

/// The source and the destination of the packets of one direction of a connection, as they arrive at the node.
pub type Endpoints = [SocketAddr; 2];

/// The last packet of a direction that has a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastPacket {
    /// None has passed since its first grant.
    BeforeGrant,
    /// It has passed so long ago, or up to a second later.
    Ago(Duration),
    /// It was a reset.
    Reset,
}

/// Where a link of the node leads.
#[derive(Clone, Copy, Debug)]
pub enum LinkKind {
    /// To its peer in a container.
    Container,
    /// To other nodes.
    Overlay,
}

/// The programs of the shortcut, with their maps.
#[derive(Debug)]
pub struct Shortcut {
    take: ProgramFd,
    learn: ProgramFd,
    /// Takes its place on the links of containers.
    learn_at_containers: ProgramFd,
    maps: Mutex<ShortcutMaps>,
    directory: PathBuf,
}

impl Shortcut {
    /// Opens the programs and their maps. Returns `None` if they are not loaded.
    ///
    /// # Errors
    ///
    /// When their pins cannot be opened.
    pub fn open(maps: &Maps) -> Result<Option<Self>, Error> {
        // Earlier kernels do not count what is redirected to the peer of a link: `warren container stats` would miss it.
        let counts_peers = KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(6, 7, 0));
        let at_containers = if counts_peers { LEARN_PEER } else { LEARN };
        let (Some(take), Some(learn), Some(learn_at_containers)) =
            (maps.classifier(TAKE)?, maps.classifier(LEARN)?, maps.classifier(at_containers)?)
        else {
            return Ok(None);
        };
        let directory = maps.directory().to_owned();
        Ok(Some(Self {
            take,
            learn,
            learn_at_containers,
            maps: Mutex::new(ShortcutMaps::open(&directory)?),
            directory,
        }))
    }

    fn maps(&self) -> MutexGuard<'_, ShortcutMaps> {
        self.maps.lock()
    }

    /// Returns the program for the packets that arrive on a link, and that for those that leave by it.
    pub fn filters(&self, kind: LinkKind) -> [BorrowedFd<'_>; 2] {
        let learn = match kind {
            LinkKind::Container => &self.learn_at_containers,
            LinkKind::Overlay => &self.learn,
        };
        [self.take.as_fd(), learn.as_fd()]
    }

    /// Sends the directions that have become busy, have used up their grant or were reset, until the receiver is dropped.
    ///
    /// # Errors
    ///
    /// When the agent cannot wait for the ring buffer.
    pub async fn drain_requests(&self, requests: mpsc::Sender<Endpoints>) -> io::Result<()> {
        let ring = pinned::open(&self.directory, REQUESTS).map_err(io::Error::other)?;
        events::drain(ring, |record| events::read::<Direction>(record).map(Endpoints::from), requests).await
    }

    /// Lets a further GiB of a direction take the shortcut, whenever one of its packets has just passed netfilter.
    ///
    /// # Errors
    ///
    /// When the map is full.
    pub fn grant(&self, endpoints: Endpoints) -> Result<(), Error> {
        const BPF_NOEXIST: u64 = 1;
        let (grants, direction) = (&mut self.maps().grants, Direction::from(endpoints));
        let granted = match grants.get(&direction, 0) {
            Ok(grant) => replace(grants, direction, Grant { bytes: GRANT_BYTES, ..grant }),
            Err(_) => grants.insert(direction, Grant { bytes: GRANT_BYTES, ..Grant::default() }, BPF_NOEXIST),
        };
        granted.map_err(Error::map(GRANTS))
    }

    /// Returns what has last happened in a direction; `None` if it has no grant.
    #[must_use]
    pub fn last_packet(&self, endpoints: Endpoints) -> Option<LastPacket> {
        let Grant { is_reset, lease, .. } = self.maps().grants.get(&endpoints.into(), 0).ok()?;
        Some(match (is_reset, lease.since_ns) {
            (0, 0) => LastPacket::BeforeGrant,
            (0, ns) => LastPacket::Ago(sweep::monotonic_now().saturating_sub(Duration::from_nanos(ns))),
            _ => LastPacket::Reset,
        })
    }

    /// Returns the directions that have a grant, also if its bytes are used up.
    ///
    /// # Errors
    ///
    /// When the map cannot be read.
    pub fn granted(&self) -> Result<Vec<Endpoints>, Error> {
        let all: Result<_, _> = self.maps().grants.keys().map(|key| key.map(Endpoints::from)).collect();
        all.map_err(Error::map(GRANTS))
    }

    /// Removes the grant of a direction whose connection has ended.
    ///
    /// # Errors
    ///
    /// When the map cannot be written.
    pub fn forget(&self, endpoints: Endpoints) -> Result<(), Error> {
        or_absent(self.maps().grants.remove(&endpoints.into())).map_err(Error::map(GRANTS))
    }

    /// Sends all connections the long way, until they get a new grant.
    ///
    /// # Errors
    ///
    /// When the map cannot be read or written.
    pub fn revoke_all(&self) -> Result<(), Error> {
        let grants = &mut self.maps().grants;
        let all = grants.iter().collect::<Result<Vec<_>, _>>().map_err(Error::map(GRANTS))?;
        let mut all = all.into_iter();
        all.try_for_each(|(direction, grant)| replace(grants, direction, Grant { bytes: 0, ..grant }))
            .map_err(Error::map(GRANTS))
    }

    /// Returns the numbers of packets that have taken the shortcut, and of those that have gone the long way.
    ///
    /// # Errors
    ///
    /// When the map cannot be read.
    pub fn packets(&self) -> Result<[u64; 2], Error> {
        let all = self.maps().transit.get(&0, 0).map_err(Error::map("SHORTCUT_TRANSIT"))?;
        Ok([all.iter().map(|one| one.short).sum(), all.iter().map(|one| one.long).sum()])
    }
}

/// Replaces a grant, unless its connection has just ended.
fn replace(grants: &mut Hash<Direction, Grant>, direction: Direction, grant: Grant) -> Result<(), MapError> {
    const BPF_EXIST: u64 = 2;
    or_absent(grants.insert(direction, grant, BPF_EXIST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_keyed_by_the_bytes_of_their_packets() {
        let endpoints = ["10.0.0.1:258", "10.0.0.2:80"].map(|end| end.parse().expect("an endpoint"));
        let Direction { ends, .. } = endpoints.into();
        assert_eq!((ends.addresses[1][0].to_ne_bytes(), ends.ports.to_ne_bytes()), ([10, 0, 0, 2], [1, 2, 0, 80]));

        for endpoints in
            [endpoints, ["[fd00:1:2::3]:258", "[::10.0.0.2]:80"].map(|end| end.parse().expect("an endpoint"))]
        {
            assert_eq!(Endpoints::from(Direction::from(endpoints)), endpoints);
        }
    }
}
