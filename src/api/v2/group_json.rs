//! Encodes groups from the JSON of their apps.

use std::collections::BTreeMap;

use serde_json::json;

use crate::extract::Query;
use crate::server::write_request::unknown_value;
use crate::wire::embeds::EmbedOptions;
use platformd_core::domain::group::{enclosing_groups, is_in_group};
use platformd_core::domain::{AppId, GroupSettings, SpecVersion};

/// Enough for the JSON of most groups, without their content.
const GROUP_BYTES: usize = 512;

/// What a response contains besides the group's id, dependencies and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupEmbeds {
    apps: bool,
    pub(super) pods: bool,
    groups: bool,
    pub(super) app_embeds: EmbedOptions,
}

impl GroupEmbeds {
    /// Reads the `embed` parameters. Without any, embeds apps, pods and subgroups. Returns warnings for unknown values.
    pub(super) fn of(query: &Query) -> (Self, Vec<String>) {
        let is_default = query.get("embed").is_none();
        let app_embeds = EmbedOptions::default();
        let mut embeds = Self { apps: is_default, pods: is_default, groups: is_default, app_embeds };
        let mut warnings = Vec::new();
        for embed in query.all("embed") {
            match embed {
                "group.apps" => embeds.apps = true,
                "group.groups" => embeds.groups = true,
                "group.pods" => embeds.pods = true,
                "group.apps.pods" => warnings.push(unknown_value("embed", embed)),
                _ if embed.strip_prefix("group.apps.").is_some_and(|name| embeds.app_embeds.add(name)) => {}
                _ => warnings.push(unknown_value("embed", embed)),
            }
        }
        (embeds, warnings)
    }

    /// Part of the ETag, so that responses with different `embed` parameters have different tags.
    pub(super) fn key(self) -> [u8; 3] {
        [u8::from(self.apps), u8::from(self.pods), u8::from(self.groups)]
    }
}

/// A group with its apps, pods and subgroups.
#[derive(Default)]
pub(super) struct GroupTree<'a> {
    settings: Option<&'a GroupSettings>,
    /// JSON of the apps directly in the group.
    apps: Vec<&'a [u8]>,
    /// JSON of the pods directly in the group.
    pods: Vec<&'a [u8]>,
    groups: BTreeMap<&'a str, GroupTree<'a>>,
}

impl<'a> GroupTree<'a> {
    pub(super) fn new(
        id: &str,
        apps: impl Iterator<Item = (&'a AppId, &'a [u8])>,
        groups: impl Iterator<Item = (&'a String, &'a GroupSettings)>,
    ) -> Self {
        let mut tree = Self::default();
        let mut apps = apps.peekable();
        while let Some((app, text)) = apps.next() {
            let parent = app.parent();
            let siblings = std::iter::from_fn(|| apps.next_if(|(next, _)| next.parent() == parent));
            let texts = std::iter::once(text).chain(siblings.map(|(_, text)| text));
            tree.parent_of(app.as_str(), id).apps.extend(texts);
        }
        for (group, settings) in groups {
            let own = if group == id {
                &mut tree
            } else {
                tree.parent_of(group, id).groups.entry(group).or_default()
            };
            own.settings = Some(settings);
        }
        tree
    }

    #[must_use]
    pub(super) fn with_pods(mut self, id: &str, pods: &'a [(AppId, String)]) -> Self {
        for (pod, text) in pods {
            self.parent_of(pod.as_str(), id).pods.push(text.as_bytes());
        }
        self
    }

    /// The group that directly contains `path`; creates missing groups on the way. `root` is the id of `self`.
    fn parent_of(&mut self, path: &'a str, root: &str) -> &mut Self {
        let groups = enclosing_groups(path).filter(|group| is_in_group(group, root));
        groups.fold(self, |group, id| group.groups.entry(id).or_default())
    }

    pub(super) fn json(&self, id: &str, version: SpecVersion, embeds: GroupEmbeds) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.estimated_size(embeds));
        self.write(id, version, embeds, &mut text);
        text
    }

    /// Rather too much, since a buffer of megabytes is slow to grow.
    fn estimated_size(&self, embeds: GroupEmbeds) -> usize {
        let texts = self.apps.iter().filter(|_| embeds.apps).chain(&self.pods).map(|text| text.len() + 1);
        let groups = self.groups.values().filter(|_| embeds.groups).map(|group| group.estimated_size(embeds));
        GROUP_BYTES + texts.chain(groups).sum::<usize>()
    }

    fn write(&self, id: &str, version: SpecVersion, embeds: GroupEmbeds, text: &mut Vec<u8>) {
        text.extend_from_slice(format!("{{\"id\":\"{id}\",\"apps\":[").as_bytes());
        for (at, app) in self.apps.iter().enumerate().filter(|_| embeds.apps) {
            text.extend_from_slice(if at == 0 { b"" } else { b"," });
            text.extend_from_slice(app);
        }
        text.extend_from_slice(b"],\"pods\":[");
        text.extend_from_slice(&self.pods.join(&b','));
        text.extend_from_slice(b"],\"groups\":[");
        for (at, (id, group)) in self.groups.iter().enumerate().filter(|_| embeds.groups) {
            text.extend_from_slice(if at == 0 { b"" } else { b"," });
            group.write(id, version, embeds, text);
        }
        let default = GroupSettings::default();
        let settings = self.settings.unwrap_or(&default);
        let dependencies = json!(settings.dependencies);
        text.extend_from_slice(format!("],\"dependencies\":{dependencies}").as_bytes());
        if let Some(enforce_role) = settings.enforce_role {
            text.extend_from_slice(format!(",\"enforceRole\":{enforce_role}").as_bytes());
        }
        text.extend_from_slice(format!(",\"version\":\"{version}\"}}").as_bytes());
    }
}
