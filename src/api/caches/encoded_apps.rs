//! Caches encoded apps as long as the state does not change.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::http::etag::ETag;
use crate::wire::embeds::EmbedOptions;
use platformd_core::domain::AppId;

/// Maximum number of cached apps.
const APPS_MAX: usize = 1_000;

/// The body of a response to `GET /v2/apps/{id}`.
#[derive(Clone)]
pub(crate) struct EncodedApp {
    pub(crate) text: Bytes,
    pub(crate) tag: ETag,
}

impl EncodedApp {
    pub(crate) fn new(text: String) -> Self {
        Self { tag: ETag::of(text.as_bytes()), text: text.into() }
    }
}

#[derive(Default)]
pub struct EncodedApps(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    /// Log index at which all cached apps were encoded.
    index: u64,
    apps: HashMap<AppId, (EmbedOptions, EncodedApp)>,
}

impl EncodedApps {
    pub(crate) fn get(&self, index: u64, app: &AppId, embeds: EmbedOptions) -> Option<EncodedApp> {
        let cache = self.0.lock();
        let (cached_embeds, encoded) = cache.apps.get(app).filter(|_| cache.index == index)?;
        (*cached_embeds == embeds).then(|| encoded.clone())
    }

    pub(crate) fn insert(&self, index: u64, app: &AppId, embeds: EmbedOptions, encoded: EncodedApp) {
        let mut cache = self.0.lock();
        if index > cache.index {
            *cache = Cache { index, apps: HashMap::new() };
        }
        if index == cache.index && cache.apps.len() < APPS_MAX {
            cache.apps.insert(app.clone(), (embeds, encoded));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalidates_cache_when_state_changes() {
        let (apps, app) = (EncodedApps::default(), AppId::parse("/a").unwrap());
        let embeds = EmbedOptions::default();
        let text = |index| apps.get(index, &app, embeds).map(|encoded| encoded.text);
        apps.insert(5, &app, embeds, EncodedApp::new("five".to_owned()));
        assert_eq!((text(5), text(6)), (Some("five".into()), None));
        let mut other = embeds;
        assert!(other.add("tasks") && apps.get(5, &app, other).is_none());
        apps.insert(6, &app, embeds, EncodedApp::new("six".to_owned()));
        apps.insert(5, &app, embeds, EncodedApp::new("late".to_owned()));
        assert_eq!((text(5), text(6)), (None, Some("six".into())));
    }
}
