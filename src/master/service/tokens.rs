//! Creates and revokes API tokens.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{Caller, ClusterService, ServiceError};
use platformd_core::domain::access::TOKEN_PREFIX;
use platformd_core::domain::{Access, AccessRole, Timestamp};
use platformd_core::state::{Command, TokenRow};

const RANDOM_BYTES: usize = 32;

/// Includes expired tokens.
const TOKENS_MAX: usize = 1_000;

const NAME_BYTES_MAX: usize = 64;

const TTL_MAX: Duration = Duration::from_secs(3_650 * 86_400);

/// The key of a token in the state. A token is random, so it needs neither a salt nor a slow hash, and the time of a
/// lookup reveals nothing useful.
pub fn token_digest(token: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, token.as_bytes()))
}

impl ClusterService {
    /// Returns the token, which is stored nowhere, and its row.
    ///
    /// # Errors
    /// `Invalid`, `Conflict` if the name is taken or there are too many tokens, and any error from
    /// proposing the command.
    pub async fn create_token(
        &self,
        caller: &Caller,
        name: &str,
        access: Access,
        ttl: Option<Duration>,
    ) -> Result<(String, TokenRow), ServiceError> {
        check(name, &access, ttl).map_err(ServiceError::Invalid)?;
        let state = self.store.snapshot();
        if state.tokens.len() >= TOKENS_MAX {
            return Err(ServiceError::Conflict(format!("There are {TOKENS_MAX} tokens. Revoke some.")));
        }
        let mut random = [0; RANDOM_BYTES];
        let failed = |_| ServiceError::Unavailable("the system provides no random numbers".to_owned());
        SystemRandom::new().fill(&mut random).map_err(failed)?;
        let token = format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(random));
        let now = Timestamp::from_millis(self.clock.now_millis());
        let row = TokenRow {
            name: name.into(),
            access,
            created_at: now,
            created_by: caller.user.clone(),
            expires_at: ttl.map(|ttl| now.plus(ttl)),
            last_used_at: None,
        };
        let create = Command::CreateToken { digest: token_digest(&token), token: Box::new(row.clone()) };
        if self.propose(caller, vec![create]).await?.refusal().is_some() {
            let message = format!("Token '{name}' exists. Revoke it first, or choose another name.");
            return Err(ServiceError::Conflict(message));
        }
        Ok((token, row))
    }

    /// # Errors
    /// `NotFound`, and any error from proposing the command.
    pub async fn revoke_token(&self, caller: &Caller, name: &str) -> Result<Arc<TokenRow>, ServiceError> {
        let state = self.store.consistent_snapshot().await?;
        let Some((digest, row)) = state.token_named(name) else {
            let problem = match name.starts_with(TOKEN_PREFIX) {
                true => "Expected the name of a token, not the token itself.".to_owned(),
                false => format!("Token '{name}' does not exist."),
            };
            return Err(ServiceError::NotFound(format!("{problem} 'platformd token list' shows the names.")));
        };
        self.propose(caller, vec![Command::RevokeToken { digest: digest.clone() }]).await?;
        Ok(Arc::clone(row))
    }

    /// # Errors
    /// Any error from proposing the command.
    pub async fn record_token_use(&self, digest: String, at: Timestamp) -> Result<(), ServiceError> {
        self.store.propose(vec![Command::RecordTokenUse { digest, at }], None).await?;
        Ok(())
    }
}

fn check(name: &str, access: &Access, ttl: Option<Duration>) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
        && !name.contains(TOKEN_PREFIX);
    if !is_valid {
        return Err(format!(
            "The name of a token must have 1 to {NAME_BYTES_MAX} letters, digits and characters of '-_.@', start with a \
             letter or digit, and not contain '{TOKEN_PREFIX}'."
        ));
    }
    if access.role == AccessRole::Admin && access.scope.is_some() {
        return Err("An admin cannot have a scope. Omit the scope, or use the role deployer.".to_owned());
    }
    if ttl.is_some_and(|ttl| ttl.is_zero() || ttl > TTL_MAX) {
        return Err("The TTL must be between 1 second and 3650 days. Omit it for no expiry.".to_owned());
    }
    Ok(())
}
