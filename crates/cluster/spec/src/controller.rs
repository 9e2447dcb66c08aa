//! The cgroup controllers that enforce a container's limits. Kernels of small boards lack some, or boot without them.

/// A cgroup controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controller {
    /// Limits CPU time.
    Cpu,
    /// Limits memory.
    Memory,
    /// Limits the number of processes.
    Pids,
}

impl Controller {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Cpu, Self::Memory, Self::Pids];

    /// Returns the kernel's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Pids => "pids",
        }
    }

    /// Returns the type of the condition of a node that lacks it.
    #[must_use]
    pub const fn condition(self) -> &'static str {
        match self {
            Self::Cpu => "cpu_controller_absent",
            Self::Memory => "memory_controller_absent",
            Self::Pids => "pids_controller_absent",
        }
    }
}

/// A set of controllers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Controllers([bool; Controller::ALL.len()]);

impl Controllers {
    /// Returns the set of those for which `holds` is true.
    pub fn matching(holds: impl FnMut(Controller) -> bool) -> Self {
        Self(Controller::ALL.map(holds))
    }

    /// Whether the set has this controller.
    #[must_use]
    pub fn contains(self, controller: Controller) -> bool {
        self.0[controller as usize]
    }

    /// Returns the first controller that is in both sets.
    #[must_use]
    pub fn first_shared(self, other: Self) -> Option<Controller> {
        Controller::ALL.into_iter().find(|controller| self.contains(*controller) && other.contains(*controller))
    }
}
