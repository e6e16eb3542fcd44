//! What only an agent knows about the images of a Compose project: whether a tag has moved, and what an image declares.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::{StreamExt as _, stream};

use crate::client::http::{MasterClient, get};
use crate::compose::convert::{Cluster, Converted, Service};
use crate::documents::print_warnings;
use crate::output::print;
use crate::{ExitError, exit_code};
use platformd_core::api_types::images::ImageList;
use platformd_core::domain::container::parameter::DockerParameter;
use platformd_core::domain::image::ImageDetails;
use platformd_core::domain::stored_image::is_in_cluster_registry;
use platformd_core::domain::{AppId, ImageName, RunSpec};

const CONCURRENT_REQUESTS: usize = 8;

/// The digests that the tags of existing apps name now, where these apps run another one.
pub(super) async fn moved_tags(
    master: &MasterClient,
    converted: &Converted,
    cluster: &Cluster,
) -> Result<BTreeMap<AppId, String>, ExitError> {
    let ImageList { images, .. } = get(master, "/v1/images").await?;
    let mut moved = BTreeMap::new();
    for Service { id, spec, .. } in &converted.services {
        // A new name is pulled anyway. Neither a digest nor the name of a stored image moves.
        let image = spec
            .as_ref()
            .and_then(RunSpec::image)
            .filter(|it| !is_in_cluster_registry(it))
            .filter(|it| cluster.apps.get(id).and_then(RunSpec::image) == Some(it));
        let Some(image) = image.filter(|it| ImageName::parse(it).is_some_and(|name| name.digest.is_none()))
        else {
            continue;
        };
        let Some(pinned) = images.iter().find(|it| it.app == id.as_str()).and_then(|it| it.digest.as_ref())
        else {
            print_warnings(&[format!(
                "{id} has not got {image} from a registry, so --pull leaves it; 'platformd restart {id}' starts it anew"
            )])?;
            continue;
        };
        let details = get::<ImageDetails>(master, &format!("/v1/apps{id}/image?resolve=true"))
            .await
            .map_err(|error| {
                ExitError::new(
                    exit_code::FAILED,
                    format!("cannot tell whether {image} has moved, so nothing was changed: {error}"),
                )
            })?;
        if let Some(digest) = details.registry_digest.filter(|digest| digest != pinned) {
            print(&format!("{id}: {image} has moved to {digest}\n"))?;
            moved.insert(id.clone(), digest);
        }
    }
    Ok(moved)
}

/// What the images of running services declare, and what has no effect here.
pub(super) async fn warnings(master: &MasterClient, services: impl Iterator<Item = &Service>) -> Vec<String> {
    let inspect = async |service: &Service| {
        let details = get(master, &format!("/v1/apps{}/image", service.id)).await.unwrap_or_default();
        service.spec.as_ref().map(|spec| describe(service, spec, &details)).unwrap_or_default()
    };
    stream::iter(services).map(inspect).buffered(CONCURRENT_REQUESTS).concat().await
}

fn describe(service: &Service, spec: &RunSpec, image: &ImageDetails) -> Vec<String> {
    let Service { name, place, .. } = service;
    let parameters = spec.container.iter().flat_map(|it| &it.docker).flat_map(|it| &it.parameters);
    let in_memory = parameters.filter_map(|(key, value)| match DockerParameter::parse(key, value) {
        Ok(DockerParameter::Tmpfs { path, .. }) => Some(path),
        _ => None,
    });
    let in_memory: Vec<String> = in_memory.collect();
    let is_mounted = |path: &Path| {
        let volumes = spec.container.iter().flat_map(|it| &it.volumes);
        let nearest = volumes
            .filter(|it| path.starts_with(&it.container_path))
            .max_by_key(|it| it.container_path.len());
        in_memory.iter().any(|it| Path::new(it) == path)
            || nearest.is_some_and(|it| {
                Path::new(&it.container_path) == path || (!it.read_only && it.secret.is_none())
            })
    };
    let unmounted = image.volumes.iter().filter(|path| !is_mounted(Path::new(path)));
    let unprotected = |path| {
        format!(
            "{place}: {name}: its image keeps data in {path}, so upgrades stop the service first. That data is in no backup, and an instance on another agent starts without it; mount a named volume there, or a tmpfs if it need not be kept"
        )
    };
    unmounted.map(unprotected).collect()
}
