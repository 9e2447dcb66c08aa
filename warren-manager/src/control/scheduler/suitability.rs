//! What a container needs of a node besides room: a recent agent, its image's architecture, a network to join.

use warren_proto::v1;

use super::refusal::Refusal;
use crate::{
    ids::NodeId,
    state::{Container, Node, State, runs_on_any_agent},
};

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
        let architectures = state.pushed_architectures(&spec.image_digest).filter(|_| spec.image_pushed);
        Self {
            on_old_agents: (!runs_on_any_agent(stack, spec)).then_some(too_old),
            needs_schema_18: spec.console() != v1::Console::Unspecified,
            architectures: architectures.unwrap_or_default().to_vec(),
            joins_network: !spec.network_of.is_empty(),
            owner: state.network_owner(&container.revision).and_then(|owner| owner.node.clone()),
        }
    }

    pub(super) fn refuses(&self, node: &Node) -> Option<Refusal> {
        let machine = warren_spec::architecture(&node.description.architecture);
        let runs = |it: &String| it == machine || warren_image::fallback_architecture(machine) == Some(it);
        if self.on_old_agents.is_some() && !node.supports_stacks {
            self.on_old_agents
        } else if self.needs_schema_18 && node.agent_schema.is_none() {
            Some(Refusal::Settings)
        } else if !self.architectures.is_empty() && !self.architectures.iter().any(runs) {
            Some(Refusal::Architecture)
        } else if self.joins_network && self.owner.as_ref() != Some(&node.id) {
            Some(Refusal::SharedNetwork)
        } else {
            None
        }
    }
}
