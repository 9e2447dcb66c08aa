//! What a container needs of a node besides room: its image's architecture, and a network to join.

use warren_manager_state::{Container, Node, State, ids::NodeId};
use warren_proto::v1;

use super::refusal::Refusal;

/// The same for all containers of a revision, throughout a scheduling round.
#[derive(Debug)]
pub(super) struct Suitability {
    /// Those of a pushed image. Empty if they are not known.
    architectures: Vec<String>,
    joins_network: bool,
    /// The node of the running container whose network namespace it joins.
    owner: Option<NodeId>,
}

impl Suitability {
    pub(super) fn new(state: &State, container: &Container) -> Self {
        let spec = &container.revision.spec;
        Self {
            architectures: architectures(state, spec).to_vec(),
            joins_network: !spec.network_of.is_empty(),
            owner: state.network_owner(&container.revision).and_then(|owner| owner.node.clone()),
        }
    }

    pub(super) fn refuses(&self, node: &Node) -> Option<Refusal> {
        if !runs_any(node, &self.architectures) {
            Some(Refusal::Architecture)
        } else if self.joins_network && self.owner.as_ref() != Some(&node.id) {
            Some(Refusal::SharedNetwork)
        } else {
            None
        }
    }
}

/// Whether a node has an architecture of a container's image, as far as that is known.
pub fn runs_image(state: &State, node: &Node, spec: &v1::ContainerSpec) -> bool {
    runs_any(node, architectures(state, spec))
}

fn architectures<'a>(state: &'a State, spec: &v1::ContainerSpec) -> &'a [String] {
    state.pushed_architectures(&spec.image_digest).filter(|_| spec.image_pushed).unwrap_or_default()
}

fn runs_any(node: &Node, architectures: &[String]) -> bool {
    let machine = warren_spec::architecture(&node.description.architecture);
    let runs = |name: &String| name == machine || warren_image::fallback_architecture(machine) == Some(name);
    architectures.is_empty() || architectures.iter().any(runs)
}
