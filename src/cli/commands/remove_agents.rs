//! `platformd agents remove`

use hyper::Method;

use super::drain::name;
use super::volumes;
use crate::ExitError;
use crate::client::http::{MasterClient, encode_segment, send_request};
use crate::output::{print, print_note};
use platformd_core::api_types::agents::Agent;

pub(super) async fn run(master: &MasterClient, agents: &[String], force: bool) -> Result<(), ExitError> {
    for agent in agents {
        let volumes = volumes::all(master).await;
        if force {
            master.announce();
            master.confirm(&format!("Remove {agent}, and give up its tasks and volumes?"))?;
        }
        let path = format!("/v1/agents/{}?force={force}", encode_segment(agent));
        let response: Agent = send_request(master, Method::DELETE, &path, None).await?;
        let lost = match response.tasks {
            0 => String::new(),
            tasks => format!("; {tasks} tasks are replaced on other agents"),
        };
        print(&format!("{} was removed{lost}\n", name(&response)))?;
        response.warnings.iter().for_each(|warning| print_note(warning));
        volumes::announce_abandoned(volumes, &response.id);
    }
    Ok(())
}
