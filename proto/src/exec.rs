//! Why a process could not be started in a container.

use crate::v1;

impl v1::ExecFailed {
    /// What precedes and follows the name of a program that cannot be started, in the errors of runc and crun.
    pub const PROGRAM_QUOTES: [(&str, &str); 2] = [("exec: \"", "\": "), ("executable file `", "` ")];

    /// Finds out whether the program is missing, which the OCI runtimes say only in their messages.
    #[must_use]
    pub fn of_runtime(message: String) -> Self {
        // A missing working directory, image or mount is reported with similar words.
        let of_program = Self::PROGRAM_QUOTES.iter().find_map(|(opening, _)| message.split_once(opening));
        let not_found = of_program.is_some_and(|(_, why)| why.contains("not found") || why.contains("no such file"));
        Self { message, not_found }
    }
}
