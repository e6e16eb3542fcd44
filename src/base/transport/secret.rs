//! Secrets that masters and agents authenticate with.
//!
//! Masters have the cluster secret, from which one key pair per role is derived. An agent secret contains the
//! private key of the agent role and the public key of the master role, so a stolen agent secret cannot be used
//! to join as a master. Secrets are never logged.

use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hkdf;
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::env::private_file::{PrivateFileError, read_private_verbatim};
use crate::env::text;

const SECRET_BYTES_MIN: usize = 32;
/// A file contains the secret in use and, during a rotation, one more: the old or the new secret.
const SECRETS_MAX: usize = 2;
const BYTE_ORDER_MARK: char = '\u{feff}';
const AGENT_PREFIX: &str = "platformd-agent-1:";
const CLUSTER_PREFIX: &str = "platformd-cluster-1:";

/// Callers prefix the message with the command-line flag and the path of the file.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error(transparent)]
    File(#[from] PrivateFileError),
    #[error("{0}")]
    Invalid(&'static str),
    #[error("line {0} looks like a comment, but every line of this file is a secret; remove the line")]
    Comment(usize),
}

/// Private key of a role.
pub(super) struct Seed(pub(super) [u8; 32]);

/// Public key of a role, or of a single agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey(pub(super) [u8; 32]);

/// The secret of masters. Contains the secret in use first, then one that is also accepted during a rotation.
///
/// Keys are derived from the lines as they are, also from comments and byte order marks: running clusters depend on it.
pub struct ClusterSecret(Vec<RoleSeeds>);

struct RoleSeeds {
    /// Number of the line in the file.
    line: usize,
    text: String,
    is_comment: bool,
    has_byte_order_mark: bool,
    masters: Seed,
    agents: Seed,
    sealing: Seed,
}

/// The secret of agents, derived from [`ClusterSecret`]. Contains the private key of agents and the public key of
/// masters for each cluster secret.
pub struct AgentSecret(Vec<(Seed, PublicKey)>);

impl ClusterSecret {
    /// Generates the text of a new secret. Uses the system's random numbers even in the simulator.
    pub fn generate() -> Result<String, SecretError> {
        Ok(format!("{CLUSTER_PREFIX}{}", super::random_text::<SECRET_BYTES_MIN>()?))
    }

    /// Loads a file with one secret per line.
    pub fn load(path: &Path) -> Result<Self, SecretError> {
        Self::parse(&read_private_verbatim(path)?)
    }

    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let lines: Vec<(usize, &str)> =
            (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty()).collect();
        let is_unusable = |line: &str| line.len() < SECRET_BYTES_MIN || lines.len() > SECRETS_MAX;
        if let Some((number, _)) = lines.iter().find(|(_, line)| is_comment(line) && is_unusable(line)) {
            return Err(SecretError::Comment(*number));
        }
        let seeds = check_count(lines)?.into_iter().map(|(number, line)| {
            if line.starts_with(AGENT_PREFIX) {
                return Err(SecretError::Invalid(
                    "this is an agent secret; masters need the cluster secret from 'platformd secret create'",
                ));
            }
            if line.chars().eq([BYTE_ORDER_MARK]) {
                return Err(SecretError::Invalid("line 1 has only a byte order mark; remove the line"));
            }
            if line.len() < SECRET_BYTES_MIN {
                return Err(SecretError::Invalid(
                    "the secret has fewer than 32 characters; create one with 'platformd secret create'",
                ));
            }
            Ok(RoleSeeds {
                line: number,
                text: line.to_owned(),
                is_comment: is_comment(line),
                has_byte_order_mark: line.starts_with(BYTE_ORDER_MARK),
                masters: derive(line, "masters")?,
                agents: derive(line, "agents")?,
                sealing: derive(line, "sealing")?,
            })
        });
        Ok(Self(seeds.collect::<Result<_, _>>()?))
    }

    /// Describes lines that give other keys than their author probably expects.
    pub fn warnings(&self) -> Vec<String> {
        let describe = |seeds: &RoleSeeds| {
            let problem = match seeds {
                RoleSeeds { is_comment: true, .. } => {
                    "looks like a comment, but is used as a secret: whoever guesses it can join the cluster"
                }
                RoleSeeds { has_byte_order_mark: true, .. } => {
                    "starts with a byte order mark, which is part of the secret: a copy without it gives other keys"
                }
                _ => return None,
            };
            Some(format!(
                "line {} {problem}; in a running cluster, rotate the secret to remove it",
                seeds.line
            ))
        };
        self.0.iter().filter_map(describe).collect()
    }

    pub fn has_only_comments(&self) -> bool {
        self.0.iter().all(|seeds| seeds.is_comment)
    }

    /// Text of the agent secret that belongs to this cluster secret.
    pub fn agent_secret(&self) -> Result<String, SecretError> {
        let mut text = String::new();
        for seeds in &self.0 {
            let mut bytes = seeds.agents.0.to_vec();
            bytes.extend(seeds.masters.public_key()?.0);
            text.push_str(AGENT_PREFIX);
            text.push_str(&BASE64.encode(bytes));
            text.push('\n');
        }
        Ok(text)
    }

    /// One key for each secret, to seal the cluster's data key. Agents cannot derive them.
    pub fn sealing_keys(&self) -> Vec<[u8; 32]> {
        self.0.iter().map(|seeds| seeds.sealing.0).collect()
    }

    /// A file that gives the same keys.
    pub(super) fn text(&self) -> String {
        self.0.iter().flat_map(|seeds| [seeds.text.as_str(), "\n"]).collect()
    }

    /// Key that this master authenticates with. Belongs to the first secret.
    pub(super) fn own_key(&self) -> Option<&Seed> {
        self.0.first().map(|seeds| &seeds.masters)
    }

    pub(super) fn master_keys(&self) -> Result<Vec<PublicKey>, SecretError> {
        self.0.iter().map(|seeds| seeds.masters.public_key()).collect()
    }

    pub(super) fn agent_keys(&self) -> Result<Vec<PublicKey>, SecretError> {
        self.0.iter().map(|seeds| seeds.agents.public_key()).collect()
    }
}

impl AgentSecret {
    /// Parses the text of [`ClusterSecret::agent_secret`].
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let pairs = check_count(text::lines(text).collect())?.into_iter().map(|(_, line)| {
            let Some(encoded) = line.strip_prefix(AGENT_PREFIX) else {
                return Err(SecretError::Invalid(
                    "this is not an agent secret; create one on a master with 'platformd secret agent \
                     --cluster-secret-file FILE', and keep the cluster secret off agents",
                ));
            };
            let damaged = SecretError::Invalid(
                "the agent secret is incomplete or damaged; copy the output of 'platformd secret agent' again",
            );
            let Ok(bytes) = BASE64.decode(encoded) else { return Err(damaged) };
            let halves = bytes.split_first_chunk::<32>();
            match halves.map(|(seed, rest)| (seed, <[u8; 32]>::try_from(rest))) {
                Some((seed, Ok(masters))) => Ok((Seed(*seed), PublicKey(masters))),
                _ => Err(damaged),
            }
        });
        Ok(Self(pairs.collect::<Result<_, _>>()?))
    }

    pub(super) fn own_key(&self) -> Option<&Seed> {
        self.0.first().map(|(seed, _)| seed)
    }

    pub(super) fn master_keys(&self) -> Vec<PublicKey> {
        self.0.iter().map(|(_, masters)| *masters).collect()
    }
}

impl Seed {
    /// PKCS #8 encoding, which rustls needs. Source: RFC 8410, section 7.
    pub(super) fn pkcs8(&self) -> Vec<u8> {
        const PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
        [&PREFIX[..], &self.0].concat()
    }

    pub(super) fn public_key(&self) -> Result<PublicKey, SecretError> {
        let invalid = SecretError::Invalid(
            "no key can be derived from the secret; create another with 'platformd secret create'",
        );
        let Ok(pair) = Ed25519KeyPair::from_seed_unchecked(&self.0) else { return Err(invalid) };
        let bytes = <[u8; 32]>::try_from(pair.public_key().as_ref());
        bytes.map(PublicKey).map_err(|_| invalid)
    }
}

impl PublicKey {
    /// Source: RFC 8410, section 4.
    const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

    /// SubjectPublicKeyInfo encoding, as sent in a handshake.
    pub(super) fn spki(&self) -> Vec<u8> {
        [&Self::SPKI_PREFIX[..], &self.0].concat()
    }

    pub(super) fn from_spki(spki: &[u8]) -> Option<Self> {
        spki.strip_prefix(&Self::SPKI_PREFIX)?.try_into().ok().map(Self)
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret")
    }
}

impl fmt::Debug for AgentSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AgentSecret")
    }
}

pub(super) fn derive(secret: &str, role: &str) -> Result<Seed, SecretError> {
    let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"platformd cluster secret 1").extract(secret.as_bytes());
    let mut seed = [0u8; 32];
    let info = [role.as_bytes()];
    let derived = key.expand(&info, hkdf::HKDF_SHA256).and_then(|okm| okm.fill(&mut seed));
    derived.map(|()| Seed(seed)).map_err(|_| SecretError::Invalid("no key can be derived from the secret"))
}

/// Base64 may start with `//`, but has no blank.
fn is_comment(line: &str) -> bool {
    let line = line.trim_start_matches(BYTE_ORDER_MARK);
    ["#", "// ", "; "].iter().any(|start| line.starts_with(start))
}

fn check_count(lines: Vec<(usize, &str)>) -> Result<Vec<(usize, &str)>, SecretError> {
    match lines.len() {
        0 => Err(SecretError::Invalid("the file is empty; create a secret with 'platformd secret create'")),
        1..=SECRETS_MAX => Ok(lines),
        _ => Err(SecretError::Invalid(
            "the file has more than two secrets; keep the one in use and at most one more for a rotation",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn derives_agent_secret_with_own_and_master_keys() {
        let cluster = ClusterSecret::parse(SECRET).unwrap();
        let agent = AgentSecret::parse(&cluster.agent_secret().unwrap()).unwrap();
        let own = agent.own_key().unwrap().public_key().unwrap();
        assert!(cluster.agent_keys().unwrap() == [own]);
        assert!(agent.master_keys() == cluster.master_keys().unwrap());
        assert!(cluster.master_keys().unwrap() != [own], "each role has its own key");
    }

    #[test]
    fn derives_stable_keys_from_secret() {
        // Other versions must derive the same keys.
        let text = ClusterSecret::parse(SECRET).unwrap().agent_secret().unwrap();
        assert_eq!(text, ClusterSecret::parse(&format!("\n {SECRET} \n")).unwrap().agent_secret().unwrap());
        assert_eq!(text.trim(), GOLDEN);
    }

    const GOLDEN: &str = "platformd-agent-1:kYU7uw1SwzhzTDPgm0WjhDWi4OLCGNwbGSiUb93zEkToW_qinyTN5uWW1h2gbDt-7B5BGwJyXsZ3K2I7K585Xw";

    #[test]
    fn accepts_second_secret_for_rotation() {
        let other = ClusterSecret::generate().unwrap();
        let both = ClusterSecret::parse(&format!("{SECRET}\n{other}\n")).unwrap();
        assert_eq!(both.master_keys().unwrap().len(), 2);
        let agents = AgentSecret::parse(&both.agent_secret().unwrap()).unwrap();
        assert!(agents.master_keys() == both.master_keys().unwrap());
    }

    #[track_caller]
    fn check_refused<T>(parsed: Result<T, SecretError>, part: &str) {
        let Err(error) = parsed else { panic!("accepted; expected {part}") };
        assert!(error.to_string().contains(part), "{error}");
    }

    #[test]
    fn rejects_invalid_secrets_with_guidance() {
        check_refused(ClusterSecret::parse(" \n"), "secret create");
        check_refused(ClusterSecret::parse("short"), "32 characters");
        check_refused(ClusterSecret::parse(&format!("{SECRET}\n{SECRET}\n{SECRET}")), "more than two");
        let agents = ClusterSecret::parse(SECRET).unwrap().agent_secret().unwrap();
        check_refused(ClusterSecret::parse(&agents), "agent secret");
        check_refused(AgentSecret::parse(SECRET), "secret agent");
        check_refused(AgentSecret::parse(agents.trim().get(..40).unwrap()), "damaged");
        check_refused(AgentSecret::parse(&format!("{}AA", agents.trim())), "damaged");
    }
}
