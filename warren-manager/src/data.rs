//! A manager's data directory: setup, format, backup and recovery.

pub mod backup;
pub mod data_dir;
pub mod formation;
pub mod repository;
