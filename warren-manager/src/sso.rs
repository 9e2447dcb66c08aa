//! Single sign-on with OpenID Connect (ADR 80). The leader is the client of the provider, so its secret reaches no node.
//!
//! | module | what it does |
//! |---|---|
//! | [`provider`] | talks to a provider: discovery, keys, the exchange of a code, UserInfo |
//! | [`tokens`] | verifies an ID token. No I/O |
//! | [`rules`] | maps its claims to a name and a grant. No I/O |

pub(crate) mod error;
pub(crate) mod provider;
pub(crate) mod rules;
pub(crate) mod tokens;
