//! Permission bits, which people write in octal and programs in decimal.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_saphyr::Spanned;

use crate::{invalid::Invalid, shape::Shape};

/// Permission bits, written in octal: `0440`, `0o440`, `440` or `"440"`.
///
/// JSON has no octal numbers, so Kubernetes and most tools that convert YAML write `0400` as `256`. A bare number is
/// refused if it is more plausible in decimal.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(with = "String")]
pub(super) struct FileMode(pub(super) u32);

/// How likely it is that somebody wants a mode.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Plausibility {
    /// It is invalid, or the owner cannot read.
    Useless,
    /// The group has a right that the owner lacks, others have one that the group lacks, or one of them can write but
    /// not read.
    Odd,
    Usual,
}

impl FileMode {
    pub(super) fn octal(text: &str) -> Result<Self, String> {
        let bits = u32::from_str_radix(text.trim_start_matches("0o"), 8);
        bits.map(Self).map_err(|_| format!("{text:?} is not an octal number, like \"0440\""))
    }

    fn unquoted(text: &str) -> Result<Self, String> {
        let octal = Self::octal(text);
        let Some(decimal) = text.parse::<u32>().ok().filter(|_| !text.starts_with('0')) else { return octal };
        let as_octal = octal.as_ref().map_or(Plausibility::Useless, |mode| Plausibility::of(mode.0));
        // Both readings of 511 are usual, but 0777 is far more common than 0511.
        if Plausibility::of(decimal) <= as_octal && decimal != 0o777 {
            return octal;
        }
        Err(match octal {
            Ok(_) => format!(
                "{text} is ambiguous: write \"0{decimal:o}\" if it is decimal, as in Kubernetes, or \"0{text}\" if it is octal"
            ),
            Err(_) => format!("{text} is not octal: write \"0{decimal:o}\" if it is decimal, as in Kubernetes"),
        })
    }
}

impl<'de> Deserialize<'de> for FileMode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Spanned::<String>::deserialize(deserializer)?;
        let is_quoted = text.defined.span().len() > text.value.len() as u64;
        let mode = if is_quoted { Self::octal(&text.value) } else { Self::unquoted(&text.value) };
        mode.map_err(de::Error::custom)
    }
}

impl Serialize for FileMode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:04o}", self.0))
    }
}

impl Shape for FileMode {
    type Proto = u32;

    fn read(&self) -> Result<u32, Invalid> {
        Ok(self.0)
    }

    fn write(bits: u32) -> Option<Self> {
        Some(Self(bits))
    }
}

impl Plausibility {
    fn of(mode: u32) -> Self {
        const READ: u32 = 4;
        const WRITE: u32 = 2;
        let [owner, group, others] = [6, 3, 0].map(|shift| (mode >> shift) & 7);
        let is_within = |rights: u32, wider: u32| rights & !wider == 0 && rights & (READ | WRITE) != WRITE;
        if mode > 0o7777 || owner & READ == 0 {
            Self::Useless
        } else if is_within(group, owner) && is_within(others, group) {
            Self::Usual
        } else {
            Self::Odd
        }
    }
}
