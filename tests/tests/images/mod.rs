//! Pulling, importing and pushing images.

mod following;
mod inspections;
mod name_servers;
mod pulls;
mod pushes;
mod registries;
