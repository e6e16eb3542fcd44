//! Images of the caller's own engine: builds them, and sends them to the masters.

mod archive;
mod context;
mod engine;
mod push;

use std::collections::BTreeMap;

use self::archive::SavedImage;
use self::engine::Engine;
use crate::client::http::{MasterClient, get, get_optional};
use crate::commands::deploy::needs_upgrade;
use crate::compose::convert::{Build, id_segment};
use crate::documents::print_warnings;
use crate::output::print_note;
use crate::{ExitError, exit_code};
use platformd_core::api_types::access::Identity;
use platformd_core::api_types::agents::AgentList;
use platformd_core::domain::{AppId, ImageName};

/// Returns the image's name in the cluster. Without `app`, its path is the caller's scope and the image's own name.
pub(crate) async fn push(
    master: &MasterClient,
    image: &str,
    app: Option<AppId>,
) -> Result<String, ExitError> {
    let Some(name) = ImageName::parse(image) else {
        let text = format!("{image:?} is not the name of an image; 'docker images' lists yours");
        return Err(ExitError::new(exit_code::USAGE, text));
    };
    let identity: Option<Identity> = get_optional(master, "/v1/whoami").await?;
    let scope = identity.ok_or_else(|| needs_upgrade(master, push::FEATURE))?.scope;
    let default_path = || {
        let group = scope.map(String::from).unwrap_or_default();
        let last = id_segment(name.repository.rsplit('/').next().unwrap_or_default());
        AppId::parse(&format!("{group}/{last}")).map_err(|error| {
            let text = format!(
                "{image} cannot name an app: {error}; push it with 'platformd images push --app PATH'"
            );
            ExitError::new(exit_code::USAGE, text)
        })
    };
    let app = app.map_or_else(default_path, Ok)?;
    let is_id = image.len() >= 12 && image.bytes().all(|byte| byte.is_ascii_hexdigit());
    // Without a tag, the engine would save all tags.
    let whole = if is_id || name.tag.or(name.digest).is_some() {
        image.to_owned()
    } else {
        format!("{image}:latest")
    };
    let saved = SavedImage::read(Engine::find()?.save(&whole).await?, image).await?;
    let AgentList { agents, .. } = get(master, "/v1/agents").await?;
    let architecture = saved.config.architecture;
    let mut known = agents.iter().filter_map(|agent| agent.architecture.as_deref()).peekable();
    if known.peek().is_some() && known.all(|it| it != architecture.as_str()) {
        print_warnings(&[format!(
            "{image} is for {architecture}, and no agent is; build it with --platform"
        )])?;
    }
    push::push(master, &saved, &app).await
}

/// Runs the builds in order, and returns the name of each app's image. A dry run sends nothing.
pub(crate) async fn build(
    master: &MasterClient,
    builds: &[Build],
    is_dry_run: bool,
) -> Result<BTreeMap<AppId, String>, ExitError> {
    builds.iter().try_for_each(context::prepare)?;
    let mut names = BTreeMap::new();
    for build in builds {
        print_note(&format!("building {}", build.service));
        let saved = SavedImage::read(Engine::find()?.build(build).await?, &build.service).await?;
        for app in &build.apps {
            let name = if is_dry_run { saved.name(app)? } else { push::push(master, &saved, app).await? };
            names.insert(app.clone(), name);
        }
    }
    Ok(names)
}
