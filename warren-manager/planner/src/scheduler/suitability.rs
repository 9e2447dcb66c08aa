//! What a container needs of a node besides room: a recent agent, its image's architecture, a network to join.

use warren_manager_state::{Container, Node, State, ids::NodeId, runs_on_any_agent};
use warren_proto::v1;

use super::refusal::Refusal;

/// The same for all containers of a revision, throughout a scheduling round.
#[derive(Debug)]
pub(super) struct Suitability {
    /// Why agents of earlier versions cannot run it.
    on_old_agents: Option<Refusal>,
    /// Whether it has a field of schema 18 that must not be ignored. Without the others, it runs as it always has.
    needs_schema_18: bool,
    /// Those of a pushed image. Empty if they are not known.
    architectures: Vec<String>,
    joins_network: bool,
    /// The node of the running container whose network namespace it joins.
    owner: Option<NodeId>,
}

impl Suitability {
    pub(super) fn new(state: &State, container: &Container) -> Self {
        let (stack, spec) = (container.stack(), &container.revision.spec);
        let too_old = if stack.is_default() { Refusal::Settings } else { Refusal::Stacks };
        Self {
            on_old_agents: (!runs_on_any_agent(stack, spec)).then_some(too_old),
            needs_schema_18: spec.console() != v1::Console::Unspecified,
            architectures: architectures(state, spec).to_vec(),
            joins_network: !spec.network_of.is_empty(),
            owner: state.network_owner(&container.revision).and_then(|owner| owner.node.clone()),
        }
    }

    pub(super) fn refuses(&self, node: &Node) -> Option<Refusal> {
        if self.on_old_agents.is_some() && !node.supports_stacks {
            self.on_old_agents
        } else if self.needs_schema_18 && node.agent_schema.is_none() {
            Some(Refusal::Settings)
        } else if !runs_any(node, &self.architectures) {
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
