//! Names and numbers of signals.

/// Signals from 1 on, in numeric order on x86 and ARM.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];

/// Returns the signal that an exit code stands for, as in shells: 137 is 128 + SIGKILL.
#[must_use]
pub fn signal_of(exit_code: i32) -> Option<String> {
    let number = usize::try_from(exit_code - 128).ok()?;
    Some(format!("SIG{}", NAMES.get(number.checked_sub(1)?)?))
}

/// Returns the number of a signal, given by name (in any case, with or without `SIG`) or as a number from 1 to 63.
#[must_use]
pub fn signal(text: &str) -> Option<u32> {
    /// First real-time signal in glibc's numbering. systemd halts on `RTMIN+3`.
    const RTMIN: u32 = 34;
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    if let Some(offset) = name.strip_prefix("RTMIN") {
        let offset: u32 = if offset.is_empty() { 0 } else { offset.strip_prefix('+')?.parse().ok()? };
        return Some(RTMIN).and_then(|first| first.checked_add(offset)).filter(|number| *number < 64);
    }
    let named = (1..).zip(NAMES).find(|(_, known)| *known == name).map(|(number, _)| number);
    named.or_else(|| name.parse().ok().filter(|number| (1..64).contains(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_above_128_are_signals() {
        assert_eq!([137, 139].map(signal_of), [Some("SIGKILL".to_owned()), Some("SIGSEGV".to_owned())]);
        assert_eq!([0, 3, 128, 160, 255, -1].map(signal_of), [const { None }; 6]);
    }

    #[test]
    fn signals_are_accepted_by_name_or_number() {
        for (text, number) in [
            ("SIGTERM", 15),
            ("term", 15),
            ("9", 9),
            ("SIGRTMIN+3", 37),
            ("usr1", 10),
            ("SIGTTOU", 22),
            ("SYS", 31),
            ("SEGV", 11),
        ] {
            assert_eq!(signal(text), Some(number), "{text}");
        }
        for text in ["", "0", "64", "SIGNOPE", "RTMIN+99", "RTMIN+4294967295", "-1"] {
            assert_eq!(signal(text), None, "{text}");
        }
    }
}
