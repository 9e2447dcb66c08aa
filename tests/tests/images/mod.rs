//! Pulling, importing and pushing images.

mod inspections;
mod name_servers;
mod pulls;
mod pushes;
mod registries;
