//! Pulling, importing and pushing images.

mod inspections;
mod pulls;
mod pushes;
mod registries;
