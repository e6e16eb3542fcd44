//! `platformd agents remove`

use std::collections::BTreeMap;

use hyper::Method;

use super::drain::{drain_path, name};
use super::{app_data, volumes};
use crate::ExitError;
use crate::client::http::{MasterClient, encode_segment, get, send_request};
use crate::output::table::age;
use crate::output::{now, print, print_note};
use platformd_core::api_types::agents::Agent;

pub(super) async fn run(master: &MasterClient, agents: &[String], force: bool) -> Result<(), ExitError> {
    for agent in agents {
        let volumes = volumes::all(master).await;
        if force && announce_data(master, agent).await? {
            master.announce();
            master.confirm("Give this data up, and let its apps start empty?")?;
        }
        let path = format!("/v1/agents/{}?force={force}", encode_segment(agent));
        let response: Agent = send_request(master, Method::DELETE, &path, None).await?;
        let lost = match response.tasks {
            0 => String::new(),
            tasks => format!("; {tasks} tasks are replaced on other agents"),
        };
        print(&format!("{} was removed{lost}\n", name(&response)))?;
        volumes::announce_abandoned(volumes, &response.id);
    }
    Ok(())
}

/// Names the volumes that apps have on the agent, with their backups. Returns whether there are any.
async fn announce_data(master: &MasterClient, agent: &str) -> Result<bool, ExitError> {
    // The removal says what is wrong with the name.
    let Ok(Agent { id, .. }) = get(master, &drain_path(agent)).await else { return Ok(false) };
    let data = app_data::on_agent(master, &id).await?;
    let needed: BTreeMap<_, _> = data.iter().flat_map(|it| &it.volumes).map(|it| (&it.id, it)).collect();
    for volume in needed.values() {
        let backup = match volume.backup.as_ref().and_then(|it| it.latest.as_ref()) {
            Some(latest) => format!(
                "its newest backup {} is {} old, and 'platformd volumes recover {}' restores it",
                latest.id,
                age(&latest.at, now()),
                volume.app
            ),
            None => "it has no backup of its own".to_owned(),
        };
        print_note(&format!("this gives up volume {}; {backup}", volume.describe()));
    }
    Ok(!needed.is_empty())
}
