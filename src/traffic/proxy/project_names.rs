//! What the names in a project mean to one of its containers.

use std::net::{IpAddr, Ipv4Addr};

use super::projects::{ProjectRoutes, RoutedApp};
use crate::dns::ProjectName;
use platformd_core::domain::Membership;
use platformd_core::protocol::{AppScale, ContainerNetwork, ProjectTask, TaskPhase};

/// The part of a project's network that a client is in.
#[derive(Clone, Copy)]
struct Visible<'a> {
    network: ContainerNetwork,
    own: &'a Membership,
}

impl ProjectRoutes {
    pub fn look_up(&self, network: ContainerNetwork, client: IpAddr, name: &str) -> ProjectName {
        let Some(project) = self.networks.get(&network) else { return ProjectName::Other };
        if !self.has_table {
            return ProjectName::Unknown;
        }
        let everywhere = Membership::default();
        let has_barriers = self.apps_in(network).any(|app| !app.routes.membership.is_default());
        let own = if has_barriers && client != network.gateway {
            self.membership(client)
        } else {
            Some(&everywhere)
        };
        // A container runs for a moment before the agent knows its address.
        let Some(own) = own else { return ProjectName::Provisional(Vec::new()) };
        let network = Visible { network, own };
        // Ids have hyphens where Compose allows underscores.
        let prefix = format!("{}-", project.rsplit('/').next().unwrap_or_default());
        let without_project = |text: &str| text.replace('_', "-").strip_prefix(&prefix).map(str::to_owned);
        let find = |name: &str| {
            self.find_name(network, client, name)
                .or_else(|| self.find_container(network, client, &without_project(name)?))
        };
        let in_network = || {
            let (name, suffix) = name.rsplit_once('.')?;
            without_project(suffix).filter(|_| suffix.contains('_')).and_then(|_| find(name))
        };
        // Without a search domain, some programs append what follows the dot in their own host name.
        let in_own_domain = || {
            let (name, domain) = name.rsplit_once('.')?;
            let (task, _) = self.tasks.iter().find(|(_, address)| client == **address)?;
            (task.parts()?.0.short() == domain).then(|| find(name))?
        };
        match find(name).or_else(in_network).or_else(in_own_domain) {
            // An engine that forwards queries from the host hides the client for good.
            Some(ProjectName::Provisional(found)) if client == network.network.gateway => {
                ProjectName::Found(found)
            }
            None if own.is_internal => ProjectName::Missing,
            found => found.unwrap_or(ProjectName::Other),
        }
    }

    /// Also for the run of a job.
    fn membership(&self, client: IpAddr) -> Option<&Membership> {
        let app = self.tasks.iter().find(|(_, address)| client == **address)?.0.app()?;
        Some(&self.apps.get(app.parent())?.get(&app)?.routes.membership)
    }

    /// `NAME`, `tasks.NAME`, or the host name of an instance.
    fn find_name(&self, network: Visible<'_>, client: IpAddr, name: &str) -> Option<ProjectName> {
        if let Some(apps) = self.named(network, name) {
            return Some(self.app_addresses(&apps, client));
        }
        if let Some(apps) = name.strip_prefix("tasks.").and_then(|name| self.named(network, name)) {
            let running = tasks(&apps).filter(|task| task.phase == TaskPhase::Running);
            return Some(ProjectName::Found(running.filter_map(|task| self.task_address(task)).collect()));
        }
        let (name, id) = name.rsplit_once('.')?;
        let apps = self.named(network, name)?;
        let task =
            tasks(&apps).find(|it| it.task.parts().is_some_and(|(instance, _)| instance.short() == id))?;
        Some(ProjectName::Found(vec![self.task_address(task)?]))
    }

    /// `NAME-NUMBER`, which follows the project in the names of Compose's containers.
    fn find_container(&self, network: Visible<'_>, client: IpAddr, name: &str) -> Option<ProjectName> {
        let (name, number) = name.rsplit_once('-')?;
        let (apps, position) = (self.named(network, name)?, number.parse::<usize>().ok()?.checked_sub(1)?);
        if position == 0 && apps.iter().all(|app| app.routes.scale == AppScale::Single) {
            return Some(self.app_addresses(&apps, client));
        }
        let task = tasks(&apps)
            .filter(|it| matches!(it.phase, TaskPhase::Starting | TaskPhase::Running))
            .nth(position)?;
        Some(ProjectName::Found(vec![self.task_address(task)?]))
    }

    fn named(&self, network: Visible<'_>, name: &str) -> Option<Vec<&RoutedApp>> {
        let apps = self.apps_in(network.network).filter(|app| app.routes.names.iter().any(|it| it == name));
        let apps = apps.filter(|app| network.own.meets(&app.routes.membership));
        Some(apps.collect::<Vec<_>>()).filter(|apps| !apps.is_empty())
    }

    /// The client's own app has the address of its container, so that a server can bind to each of its names.
    fn app_addresses(&self, apps: &[&RoutedApp], client: IpAddr) -> ProjectName {
        let own = self.tasks.iter().find(|(_, address)| client == **address);
        let address = |app: &&RoutedApp| match own {
            Some((task, address)) if task.app().as_ref() == Some(&app.routes.app) => *address,
            _ => app.address,
        };
        let mut addresses: Vec<Ipv4Addr> = apps.iter().map(address).collect();
        addresses.sort_by_key(|address| client != *address);
        // A container runs for a moment before the agent knows its address.
        if own.is_none() && tasks(apps).any(|task| task.phase == TaskPhase::Starting) {
            return ProjectName::Provisional(addresses);
        }
        ProjectName::Found(addresses)
    }

    /// On this host it is the container's own, which servers compare with the addresses of their clients.
    fn task_address(&self, task: &ProjectTask) -> Option<Ipv4Addr> {
        self.tasks.get(&task.task).copied().or_else(|| Some(task.task.parts()?.0.project_address()))
    }
}

fn tasks<'a>(apps: &[&'a RoutedApp]) -> impl Iterator<Item = &'a ProjectTask> {
    apps.iter().flat_map(|app| &app.routes.tasks)
}
