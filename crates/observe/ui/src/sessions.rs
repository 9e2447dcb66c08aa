//! One-time tokens, and the sessions that they are exchanged for.
//!
//! Times are the wall clock's, because the monotonic clock stops while a laptop sleeps.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, SystemTime},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;

/// The unused tokens and open sessions of a gateway.
#[derive(Default)]
pub(crate) struct Sessions {
    tokens: VecDeque<Token>,
    open: HashMap<[Fingerprint; 2], Session>,
}

/// The two secrets of a session. Scripts cannot read the cookie, but browsers send it to every port of the host; the
/// key is in the page's storage, which no other port shares.
pub(crate) struct Secrets {
    pub(crate) cookie: String,
    pub(crate) key: String,
}

/// A browser's permission to make calls.
#[derive(Clone)]
pub(crate) struct Session {
    expires_at: SystemTime,
    closed: CancellationToken,
}

struct Token {
    fingerprint: Fingerprint,
    expires_at: SystemTime,
    /// The only user of this machine that may redeem it.
    user: Option<u32>,
}

/// The hash of a secret. The time that a comparison of hashes takes tells nothing about the secret.
type Fingerprint = [u8; 32];

/// Maximum number of unused tokens. Another one replaces the oldest.
const MAX_TOKENS: usize = 256;

impl Sessions {
    /// Returns a new token, which is reserved for `user` if there is one.
    pub(crate) fn issue(&mut self, user: Option<u32>, expires_at: SystemTime) -> String {
        if self.tokens.len() == MAX_TOKENS {
            self.tokens.pop_front();
        }
        let token = new_secret();
        self.tokens.push_back(Token { fingerprint: fingerprint(&token), expires_at, user });
        token
    }

    /// Exchanges a token for a session that lasts for `ttl`. An attempt by the wrong user leaves the token valid.
    pub(crate) fn redeem(&mut self, token: &str, user: Option<u32>, now: SystemTime, ttl: Duration) -> Option<Secrets> {
        self.tokens.retain(|token| now < token.expires_at);
        self.open.retain(|_, session| now < session.expires_at);
        let presented = fingerprint(token);
        let matches = |token: &Token| token.fingerprint == presented && (token.user.is_none() || token.user == user);
        let index = self.tokens.iter().position(matches)?;
        self.tokens.remove(index);

        let secrets = Secrets { cookie: new_secret(), key: new_secret() };
        self.open.insert(secrets.fingerprints(), Session { expires_at: now + ttl, closed: CancellationToken::new() });
        Some(secrets)
    }

    pub(crate) fn find(&self, secrets: &Secrets, now: SystemTime) -> Option<Session> {
        let is_open = |session: &&Session| now < session.expires_at && !session.closed.is_cancelled();
        self.open.get(&secrets.fingerprints()).filter(is_open).cloned()
    }
}

impl Secrets {
    fn fingerprints(&self) -> [Fingerprint; 2] {
        [fingerprint(&self.cookie), fingerprint(&self.key)]
    }
}

impl Session {
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Waits until the session is closed or expires.
    pub(crate) async fn ended(self) {
        // Timers also stop while the machine sleeps, so none is trusted for longer than this.
        const MAX_WAIT: Duration = Duration::from_secs(10);
        while let Ok(left) = self.expires_at.duration_since(SystemTime::now()) {
            if tokio::time::timeout(left.min(MAX_WAIT), self.closed.cancelled()).await.is_ok() {
                break;
            }
        }
    }
}

/// Returns 192 bits from a cryptographically secure generator.
fn new_secret() -> String {
    BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 24]>())
}

fn fingerprint(secret: &str) -> Fingerprint {
    Sha256::digest(secret).into()
}
