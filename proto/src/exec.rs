//! Why a process could not be started in a container.

use crate::v1;

/// The causes that the errors with [`v1::ExecFailed::PROGRAM_QUOTES`] state. The text around them may repeat the name.
const EXEC_CAUSES: [&str; 6] = [
    "executable file not found in $PATH",
    "not found in $PATH",
    "not found",
    "no such file or directory",
    "permission denied",
    "is a directory",
];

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

    /// Removes the arguments from a runtime's error about a program whose name is a whole command line. They may contain a
    /// password, and viewers read the error in statuses and events.
    #[must_use]
    pub fn without_arguments(words: String) -> String {
        let shortened = Self::PROGRAM_QUOTES.iter().find_map(|(open, close)| {
            let (before, rest) = words.split_once(open)?;
            let (program, _) = rest.split(close).next()?.split_once([' ', '=', '\\', '\t', '\n'])?;
            let cause = EXEC_CAUSES.into_iter().find(|cause| rest.contains(cause)).unwrap_or("cannot be executed");
            Some(format!("{before}{open}{program} ...{close}{cause}"))
        });
        shortened.unwrap_or(words)
    }
}
