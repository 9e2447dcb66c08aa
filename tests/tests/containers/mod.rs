//! Services and jobs, and the settings, secrets, volumes and logs of their containers.

mod edge_cases;
mod exec;
mod health;
mod jobs;
mod logs;
mod secrets;
mod services;
mod spec;
mod transfers;
mod volumes;
