//! Lists and adopts the data on nodes that no volume leads to.

use tonic::Status;
use warren_proto::v1;
use warren_spec::{Stack, short_id};

use super::{Volumes, shown};
use crate::{
    admission::volumes::new_volume,
    api::{Error, status},
    clock::Timestamp,
    lookup,
    messages::validate::object_name,
    state::{Change, InventoryChange, Record as _, State, Unclaimed, Volume},
    transfers::turns::VolumeOperation,
};

/// Returns the unclaimed volumes that the caller may see.
pub(super) fn list(state: &State) -> Vec<v1::UnclaimedVolume> {
    let scope = lookup::Scope::visible();
    let is_visible =
        |found: &Unclaimed<'_>| scope.is_everything() || (!found.name.is_empty() && scope.includes_named(found.name));
    let wire = |found: Unclaimed<'_>| v1::UnclaimedVolume {
        id: found.id.to_string(),
        name: found.name.to_owned(),
        hostname: found.node.description.hostname.clone(),
        replaced_at: state.replaced_at(&found).map(Timestamp::to_proto),
    };
    state.unclaimed_volumes().filter(is_visible).map(wire).collect()
}

impl Volumes {
    /// If a request is for a spare copy of another volume, gives that copy an id of its own, and the request that id.
    pub(super) async fn detach_copy(&self, request: &mut v1::AdoptVolumeRequest) -> Result<(), Status> {
        let state = self.0.store.read().await.map_err(status)?;
        let (stack, name) = Stack::split(&request.volume);
        object_name(name).map_err(Error::from)?;
        let name = stack.qualify(name);
        // The adoption explains what is wrong with the request.
        let Ok(found) = select(&state, request, &name) else { return Ok(()) };
        let Some(original) = Volume::table(&state).get(found.id) else { return Ok(()) };
        let is_spare = state.is_present(original) || state.replaced_at(&found).is_some();
        if is_spare && original.qualified_name() != name {
            let _turn = self.1.turns.take(VolumeOperation::Change, [original.qualified_name()].into()).await?;
            if let Some(id) = self.1.detach_copy(found.id, &found.node.id).await? {
                request.from = id.to_string();
            }
        }
        Ok(())
    }

    pub(super) async fn adopt(&self, request: v1::AdoptVolumeRequest) -> Result<v1::AdoptVolumeResponse, Error> {
        let (stack, name) = Stack::split(&request.volume);
        let _turn = self.1.turns.take(VolumeOperation::Change, [stack.qualify(name)].into()).await?;
        let before = self.0.store.read().await?;
        let known = before.volume_named(&stack, name);
        if !before.is_applied(&request.request_id) {
            let new = v1::CreateVolumeRequest { stack: stack.to_proto(), name: name.to_owned(), ..Default::default() };
            let volume = known.map_or_else(
                || new_volume(&self.0.policy.containers, &*self.0.environment, &before, new),
                |known| Ok(Volume::clone(known)),
            )?;
            let found = select(&before, &request, &volume.qualified_name())?;
            check(&before, &request, &volume, found)?;
            let adopted = Volume { id: found.id.clone(), node: Some(found.node.id.clone()), ..volume };
            let change = Change::Inventory(InventoryChange::Adopt(Box::new(adopted)));
            self.0.commit_once(request.request_id.clone(), vec![change]).await?;
        }

        let after = self.0.store.view();
        let set_aside = known.and_then(|known| Volume::table(&after).get(&known.id)).filter(|old| old.name != name);
        Ok(v1::AdoptVolumeResponse {
            volume: Some(shown(&*lookup::find::<Volume>(&after, &request.volume)?, &after)),
            set_aside: set_aside.map(|old| old.qualified_name()).unwrap_or_default(),
        })
    }
}

/// Returns the one unclaimed volume that a request means.
fn select<'a>(state: &'a State, request: &v1::AdoptVolumeRequest, name: &str) -> Result<Unclaimed<'a>, Error> {
    let node = Some(&request.node).filter(|node| !node.is_empty()).map(|node| lookup::node(state, node)).transpose()?;
    let from = Some(request.from.as_str()).filter(|from| !from.is_empty());
    let fitting: Vec<_> = state
        .unclaimed_volumes()
        .filter(|found| from.map_or(found.name == name, |from| found.id.as_str().starts_with(from)))
        .filter(|found| node.as_ref().is_none_or(|node| node.id == found.node.id))
        .collect();
    match fitting[..] {
        [] => Err(Error::NotFound { kind: "unclaimed volume", name: from.unwrap_or(name).to_owned() }),
        [only] => Ok(only),
        _ => {
            let options = |found: &Unclaimed<'_>| {
                format!("--from {} --node {}", short_id(found.id.as_str()), found.node.description.hostname)
            };
            let options: Vec<_> = fitting.iter().map(options).collect();
            Err(Error::Precondition(format!("several unclaimed volumes fit: choose {}", options.join(", or "))))
        }
    }
}

fn check(state: &State, request: &v1::AdoptVolumeRequest, volume: &Volume, found: Unclaimed<'_>) -> Result<(), Error> {
    let is_copy = *found.id == volume.id;
    let why = if !volume.is_directory() {
        "it is not a directory that Warren keeps; adopt the data under another name".to_owned()
    } else if !is_copy && Volume::table(state).get(found.id).is_some() {
        format!("that is a copy of volume {}; adopt it under that name", found.name)
    } else if is_copy && state.is_present(volume) && request.node.is_empty() {
        format!(
            "it has data on another node, which may be newer; to switch, add --node {}",
            found.node.description.hostname
        )
    } else if state.is_held(volume) {
        "a container mounts it; scale its service to 0 first".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::Precondition(format!("{} cannot adopt the data: {why}", volume.label())))
}
