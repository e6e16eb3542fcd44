//! Checks passwords without letting wrong ones slow down other requests.
//!
//! bcrypt runs beside the workers, on a quarter of the CPUs. Ports take turns at these, and the clients of a port take turns
//! at its own. A password that was right once needs no turn.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::{Mutex as Turn, Semaphore};
use tokio::time::timeout;

use platformd_base::env;
use platformd_core::domain::{fingerprint, parse_password_file};

/// A request that waits longer for its turn gets status 429. The limits of connections bound how many wait.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Clients whose addresses have the same hash share a queue.
const QUEUES: u64 = 64;
/// Of the header. bcrypt reads 72 bytes of a password.
const CREDENTIALS_BYTES_MAX: usize = 1 << 10;

static CPUS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from).div_ceil(4)));

pub struct Users {
    users: Vec<User>,
    /// Random. Keeps the passwords themselves out of memory.
    key: hmac::Key,
    queues: Vec<Turn<()>>,
    turn: Turn<()>,
}

struct User {
    name: String,
    hash: Arc<str>,
    /// Of the last password that was right.
    accepted: Mutex<Option<hmac::Tag>>,
}

pub enum Refusal {
    Wrong,
    Busy,
}

impl Users {
    /// `None` unless the whole file is valid.
    pub fn parse(file: &[u8]) -> Option<Self> {
        let user = |(name, hash): (&str, &str)| User {
            name: name.to_owned(),
            hash: hash.into(),
            accepted: Mutex::default(),
        };
        let key: Vec<u8> = (0..4).flat_map(|_| env::random_u64().to_le_bytes()).collect();
        Some(Self {
            users: parse_password_file(file).ok()?.into_iter().map(user).collect(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &key),
            queues: (0..QUEUES).map(|_| Turn::default()).collect(),
            turn: Turn::default(),
        })
    }

    /// Returns the name of the user.
    pub async fn check(&self, authorization: &HeaderValue, client: IpAddr) -> Result<&str, Refusal> {
        let (name, password) = credentials(authorization).ok_or(Refusal::Wrong)?;
        let user = self.users.iter().find(|user| user.name.as_bytes() == name);
        let remembered = || {
            let user = user?;
            hmac::verify(&self.key, &password, (*user.accepted.lock())?.as_ref())
                .ok()
                .map(|()| user.name.as_str())
        };
        if let Some(name) = remembered() {
            return Ok(name);
        }
        // An unknown user takes as long as a known one.
        let hash = Arc::clone(&user.or(self.users.first()).ok_or(Refusal::Wrong)?.hash);
        let check = async {
            let _queue = self.queue(client)?.lock().await;
            // A browser sends many requests with the same password at once.
            if let Some(name) = remembered() {
                return Some(name);
            }
            let _turn = self.turn.lock().await;
            let (cpu, given) = (CPUS.acquire().await.ok()?, password.clone());
            let verify = move || {
                // Held here, since the check goes on if its client leaves.
                let _cpu = cpu;
                bcrypt::verify(given, &hash).unwrap_or(false)
            };
            let is_right = env::blocking(verify).await;
            let user = user.filter(|_| is_right)?;
            *user.accepted.lock() = Some(hmac::sign(&self.key, &password));
            Some(user.name.as_str())
        };
        timeout(WAIT_MAX, check).await.map_err(|_| Refusal::Busy)?.ok_or(Refusal::Wrong)
    }

    fn queue(&self, client: IpAddr) -> Option<&Turn<()>> {
        let hash = match client {
            IpAddr::V4(address) => fingerprint(address.octets()),
            // One client may have a whole network.
            IpAddr::V6(address) => fingerprint((address.to_bits() >> 64).to_le_bytes()),
        };
        self.queues.get(usize::try_from(hash % QUEUES).ok()?)
    }
}

/// The user and the password. Source: RFC 7617.
fn credentials(authorization: &HeaderValue) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    let is_basic = scheme.eq_ignore_ascii_case("basic") && encoded.len() <= CREDENTIALS_BYTES_MAX;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| is_basic)?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((parts.next()?.to_vec(), parts.next()?.to_vec()))
}
