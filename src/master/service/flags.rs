//! Feature flags: typed values in the key/value store, with the history of their changes.
//!
//! Applications read all flags every few seconds and evaluate them locally, without calling a master for each request.

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Caller, ClusterService, ServiceError};
use platformd_core::domain::{Timestamp, Violation};
use platformd_core::state::kv::FLAGS_PREFIX;
use platformd_core::state::{ClusterState, KvOperation, KvWrite};

const NAME_BYTES_MAX: usize = 128;
const TEXT_BYTES_MAX: usize = 8 * 1024;

/// Maximum number of changes that are kept per flag.
const HISTORY_MAX: usize = 50;

/// Maximum number of attempts to change a flag while other requests change it concurrently.
const ATTEMPTS_MAX: usize = 10;

/// Resolution of shares: hundredths of a percent.
const SHARE_PARTS: u32 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FlagType {
    Bool,
    String,
    Number,
    /// On for a percentage of the users.
    Share,
}

impl FlagType {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::String => "string",
            Self::Number => "number",
            Self::Share => "share",
        }
    }
}

/// A flag as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Flag {
    #[serde(rename = "type")]
    pub kind: FlagType,
    /// Null after the flag was deleted.
    pub value: Value,
    #[serde(default)]
    pub description: String,
    /// Oldest first.
    pub history: Vec<FlagChange>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FlagChange {
    pub at: String,
    /// `None` if the API requires no credentials.
    pub user: Option<String>,
    pub client_ip: String,
    pub value: Value,
}

/// New content of a flag.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FlagUpdate {
    #[serde(rename = "type")]
    pub kind: FlagType,
    pub value: Value,
    /// `None` keeps the current one.
    #[serde(default)]
    pub description: Option<String>,
}

/// All flags with their names, without deleted ones. Skips keys whose value is not a valid flag.
pub fn flags(state: &ClusterState) -> impl Iterator<Item = (&str, Flag)> {
    state.kv.under(FLAGS_PREFIX).filter_map(|(key, entry)| {
        let flag: Flag = serde_json::from_slice(&entry.value).ok()?;
        (!flag.value.is_null()).then_some((key.strip_prefix(FLAGS_PREFIX)?, flag))
    })
}

/// Finds a flag by name, even if it was deleted.
pub fn find_flag(state: &ClusterState, name: &str) -> Option<Flag> {
    let entry = state.kv.entries.get(&format!("{FLAGS_PREFIX}{name}"))?;
    serde_json::from_slice(&entry.value).ok()
}

/// Whether a flag that is on for `share` percent of the users is on for `user`. It stays on when the share grows.
/// Clients use the same function, see `examples/`.
pub fn is_on_for(name: &str, share: f64, user: &str) -> bool {
    let hash = digest(&SHA256, format!("{name}:{user}").as_bytes());
    let first = hash.as_ref().iter().take(4).fold(0, |number: u32, byte| (number << 8) | u32::from(*byte));
    f64::from(first % SHARE_PARTS) < share * f64::from(SHARE_PARTS / 100)
}

impl ClusterService {
    /// Creates or changes a flag. `update` is `None` to delete it.
    ///
    /// # Errors
    /// `Violations` for an invalid name or value, `NotFound` when deleting an unknown flag, and the errors of
    /// [`ClusterService::change_keys`].
    pub async fn set_flag(
        &self,
        caller: &Caller,
        name: &str,
        update: Option<FlagUpdate>,
    ) -> Result<Flag, ServiceError> {
        check(name, update.as_ref())?;
        let at = Timestamp::from_millis(self.clock.now_millis()).to_string();
        let user = caller.user.as_deref().map(str::to_owned);
        let value = update.as_ref().map(|update| update.value.clone()).unwrap_or_default();
        let change = FlagChange { at, user, client_ip: caller.client_ip.clone(), value };
        for _ in 0..ATTEMPTS_MAX {
            let view = self.store.consistent_snapshot().await?;
            let flag = changed(find_flag(&view, name), update.as_ref(), change.clone());
            let flag = flag.ok_or_else(|| ServiceError::NotFound(format!("Flag '{name}' does not exist")))?;
            let key = format!("{FLAGS_PREFIX}{name}");
            let index = view.kv.entries.get(&key).map_or(0, |entry| entry.modified);
            let value = serde_json::to_vec(&flag).unwrap_or_default();
            let write = KvOperation::SetIfUnchanged(KvWrite { key, value, flags: 0 }, index);
            if self.change_keys(caller, vec![write]).await?.is_ok() {
                return Ok(flag);
            }
        }
        Err(ServiceError::Unavailable(format!("others change flag '{name}' at the same time")))
    }
}

/// The flag after a change. `None` if there is nothing to delete.
fn changed(before: Option<Flag>, update: Option<&FlagUpdate>, change: FlagChange) -> Option<Flag> {
    let mut flag = match (before, update) {
        (Some(before), _) if update.is_some() || !before.value.is_null() => before,
        (None, Some(update)) => {
            Flag { kind: update.kind, value: Value::Null, description: String::new(), history: Vec::new() }
        }
        _ => return None,
    };
    if let Some(update) = update {
        flag.kind = update.kind;
        flag.description = update.description.clone().unwrap_or(flag.description);
    }
    flag.value = change.value.clone();
    flag.history.push(change);
    let surplus = flag.history.len().saturating_sub(HISTORY_MAX);
    flag.history.drain(..surplus);
    Some(flag)
}

fn check(name: &str, update: Option<&FlagUpdate>) -> Result<(), ServiceError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let mut violations = Vec::new();
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_valid) {
        let message = format!("must have 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'");
        violations.push(Violation::new("/name", message));
    }
    if let Some(FlagUpdate { kind, value, description }) = update {
        let is_short = |text: &str| text.len() <= TEXT_BYTES_MAX;
        let problem = match kind {
            FlagType::Bool => (!value.is_boolean()).then_some("must be true or false"),
            FlagType::Number => (!value.is_number()).then_some("must be a number"),
            FlagType::String => {
                (!value.as_str().is_some_and(is_short)).then_some("must be a string of at most 8192 bytes")
            }
            FlagType::Share => {
                let is_share = value.as_f64().is_some_and(|share| (0.0..=100.0).contains(&share));
                (!is_share).then_some("must be the percentage of users, from 0 to 100")
            }
        };
        violations.extend(problem.map(|problem| Violation::new("/value", problem)));
        if !description.as_deref().is_none_or(is_short) {
            violations.push(Violation::new("/description", "must have at most 8192 bytes"));
        }
    }
    if violations.is_empty() { Ok(()) } else { Err(ServiceError::Violations(violations)) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use platformd_base::env::ManualClock;
    use platformd_base::store::in_memory::InMemoryStore;
    use platformd_core::domain::Strategy;
    use platformd_core::testkit::TestCluster;

    fn update(kind: FlagType, value: Value) -> Option<FlagUpdate> {
        Some(FlagUpdate { kind, value, description: None })
    }

    #[test]
    fn share_is_stable_and_close_to_its_percentage() {
        let on = |share: f64| (0..10_000).filter(move |user| is_on_for("beta", share, &user.to_string()));
        assert_eq!((on(0.0).count(), on(100.0).count()), (0, 10_000));
        let quarter: Vec<u32> = on(25.0).collect();
        assert!((2_300..2_700).contains(&quarter.len()), "{}", quarter.len());
        assert!(quarter.iter().all(|user| is_on_for("beta", 30.0, &user.to_string())));
        assert!(on(25.0).ne((0..10_000).filter(|user| is_on_for("other", 25.0, &user.to_string()))));
    }

    #[tokio::test]
    async fn records_user_of_each_flag_change() {
        let clock = Arc::new(ManualClock::at(0));
        let service = ClusterService::new(
            Arc::new(InMemoryStore::new(clock.clone()).with_initial_state(TestCluster::default().state)),
            clock,
            Strategy::default(),
        );
        let set = async |user: &str, update| {
            let caller =
                Caller { user: Some(user.into()), client_ip: "10.0.0.1".into(), ..Caller::default() };
            service.set_flag(&caller, "beta", update).await
        };
        set("ann", update(FlagType::Bool, json!(true))).await.unwrap();
        set("bob", update(FlagType::Share, json!(10))).await.unwrap();
        assert_eq!(flags(&service.store().snapshot()).count(), 1);
        set("eve", None).await.unwrap();
        assert!(matches!(set("eve", None).await, Err(ServiceError::NotFound(_))));
        let state = service.store().snapshot();
        assert_eq!(flags(&state).count(), 0);
        let history = find_flag(&state, "beta").unwrap().history;
        let changes: Vec<_> = history.iter().map(|it| (it.user.as_deref().unwrap(), &it.value)).collect();
        assert_eq!(changes, [("ann", &json!(true)), ("bob", &json!(10)), ("eve", &Value::Null)]);
    }

    #[test]
    fn rejects_values_of_other_types() {
        for (kind, value) in [
            (FlagType::Bool, json!("true")),
            (FlagType::Number, json!("1")),
            (FlagType::String, json!(1)),
            (FlagType::Share, json!(101)),
        ] {
            assert!(check("a", update(kind, value).as_ref()).is_err(), "{kind:?}");
        }
        assert!(check("a/b", None).is_err() && check("new-checkout.v2", None).is_ok());
    }
}
