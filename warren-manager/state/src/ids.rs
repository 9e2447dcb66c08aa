//! Ids: 25 random characters of a-z and 0-9, so that a short prefix identifies an object.

/// Length of an id: 25 characters of base 36 hold 128 bits.
pub const LEN: usize = 25;
const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

pub(crate) fn encode(mut value: u128) -> String {
    let mut text = [b'0'; LEN];
    for character in text.iter_mut().rev() {
        *character = ALPHABET[(value % 36) as usize];
        value /= 36;
    }
    text.iter().map(|byte| char::from(*byte)).collect()
}

/// Defines an id's type: `id!(/// Identifies a thing. ThingId);`
macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ::serde::Serialize, ::serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(String);

        impl $name {
            /// Generates a random id.
            #[must_use]
            pub fn generate(environment: &dyn $crate::clock::Environment) -> Self {
                Self($crate::ids::encode(environment.random()))
            }

            /// Returns the id as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self(text)
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.to_owned())
            }
        }

        impl ::std::fmt::Display for $name {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

id!(
    /// Identifies a service for its whole lifetime.
    ServiceId
);
id!(
    /// Identifies a node for its whole lifetime.
    NodeId
);
id!(
    /// Identifies an operator until it is removed.
    OperatorId
);
id!(
    /// Identifies a secret or config for its whole lifetime.
    SecretId
);
id!(
    /// Identifies a volume for its whole lifetime.
    VolumeId
);
id!(
    /// Identifies a notifier for its whole lifetime.
    NotifierId
);
id!(
    /// Identifies an incident.
    IncidentId
);
id!(
    /// Identifies an ingress for its whole lifetime.
    IngressId
);
id!(
    /// Identifies a certificate for HTTPS for its whole lifetime.
    CertificateId
);
id!(
    /// Identifies a container, also in containerd and in the name of its cgroup.
    ContainerId
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_encode_all_128_bits() {
        assert_eq!(encode(0), "0".repeat(LEN));
        assert_eq!(encode(36 + 10), format!("{}1a", "0".repeat(LEN - 2)));
        assert_eq!(encode(u128::MAX).len(), LEN);
        assert_ne!(encode(u128::MAX), encode(u128::MAX - 1));
    }
}
