//! The machine below the agent: its file systems, cgroups and heap. It knows nothing of clusters or container engines.

pub mod allocator;
pub mod archive;
pub mod cgroup;
pub mod disk;
pub mod mounts;
pub mod paths;
pub mod walk;
