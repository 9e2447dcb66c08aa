//! Tests of a manager in this process, as one program, because separate programs would each link the manager again.

mod api;
mod authorization;
mod blobs;
mod deployers;
mod history;
#[expect(unreachable_pub, reason = "it is part of a library, too")]
#[path = "../../tests/src/ports.rs"]
mod ports;
mod seams;
mod stacks;
