//! For each scope that is in use: its copy of the state, and the caches of responses from that copy.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::app_lists::AppLists;
use super::encoded_apps::EncodedApps;
use platformd_base::env;
use platformd_base::store::View;
use platformd_core::domain::Scope;
use platformd_core::state::ScopedState;

/// A view that was not used for this long is dropped, because it keeps the rows of an old state in memory.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// There are no more scopes than tokens.
#[derive(Default)]
pub(crate) struct ScopedViews(Mutex<BTreeMap<Scope, Weak<ScopedView>>>);

pub(crate) struct ScopedView {
    scope: Scope,
    state: Arc<tokio::sync::Mutex<ScopedState>>,
    pub(crate) app_lists: Arc<AppLists>,
    pub(crate) encoded_apps: Arc<EncodedApps>,
    was_used: AtomicBool,
}

impl ScopedViews {
    pub(crate) fn get(&self, scope: &Scope) -> Arc<ScopedView> {
        let mut views = self.0.lock();
        if let Some(view) = views.get(scope).and_then(Weak::upgrade) {
            view.was_used.store(true, Ordering::Relaxed);
            return view;
        }
        let view = Arc::new(ScopedView {
            scope: scope.clone(),
            state: Arc::new(ScopedState::new(scope.clone()).into()),
            app_lists: Arc::default(),
            encoded_apps: Arc::default(),
            was_used: AtomicBool::new(true),
        });
        views.retain(|_, view| view.strong_count() > 0);
        views.insert(scope.clone(), Arc::downgrade(&view));
        env::spawn(keep_while_used(Arc::clone(&view)));
        view
    }
}

/// Requests that hold the view count as a use, however long they take.
async fn keep_while_used(view: Arc<ScopedView>) {
    while view.was_used.swap(false, Ordering::Relaxed) || Arc::strong_count(&view) > 1 {
        tokio::time::sleep(UNUSED_MAX).await;
    }
}

impl ScopedView {
    pub(crate) fn scope(&self) -> &Scope {
        &self.scope
    }

    /// The scope's part of `whole`, or of a later state.
    pub(crate) async fn of(&self, whole: View) -> View {
        // Other requests wait here, and then use the updated copy.
        let mut state = Arc::clone(&self.state).lock_owned().await;
        match state.at(whole.index) {
            Some(view) => view,
            None => env::blocking(move || state.update(whole)).await,
        }
    }
}
