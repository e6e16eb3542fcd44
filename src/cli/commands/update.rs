//! `platformd update`: change parts of an app without a file.

use serde_json::{Value, json};

use super::deploy::is_stuck;
use crate::apps::{self, parse_name};
use crate::args::task_flags::{add_secrets, command_field, ports, variables};
use crate::client::http::MasterClient;
use crate::client::json::Json;
use crate::client::level::check_level;
use crate::definitions::{definition, replace};
use crate::follow::follow;
use crate::{ExitError, FollowFlags, PortFlag, UpdateFlags, exit_code, local_images};

pub(crate) async fn update(
    master: &MasterClient,
    name: &str,
    flags: &UpdateFlags,
    force: bool,
    follow_flags: &FollowFlags,
) -> Result<(), ExitError> {
    let id = parse_name(name)?;
    if *flags == UpdateFlags::default() {
        let text = "nothing to change; pass --image, --port, --host, --private, --env, --env-key, --secret, --cpus, --mem, another flag of --help, or a command after '--'";
        return Err(ExitError::new(exit_code::USAGE, text));
    }
    check_level(master).await?;
    let mut image = flags.image.clone();
    if let Some(local) = &flags.local_image {
        // A misspelt app fails before the upload. Its definition is read afterwards, since it may change meanwhile.
        apps::find(master, &id).await?;
        image = Some(local_images::push(master, local, Some(id.clone())).await?);
    }
    let app = apps::find(master, &id).await?;
    let mut definition: Value = definition(master, &id, &app.version).await?.decode(master)?;
    change(&mut definition, &UpdateFlags { image, ..flags.clone() })?;
    let locks: Vec<String> = app.deployments.iter().map(|it| it.id.clone()).collect();
    let force = force || is_stuck(master, &locks, std::slice::from_ref(&id)).await;
    let change = replace(master, &id, &app, &Json::of(&definition), force).await?;
    follow(master, &[change], follow_flags).await
}

/// Applies the given flags to a definition.
fn change(definition: &mut Value, flags: &UpdateFlags) -> Result<(), ExitError> {
    let env = variables(&flags.env, &flags.env_key)?;
    let image = definition.pointer_mut("/container/docker/image");
    let has_image = image.is_some();
    match (&flags.image, image) {
        (Some(new), Some(image)) => *image = json!(new),
        (Some(_), None) => {
            let text =
                "cannot set --image, because the app has no image; to change its command, pass it after '--'";
            return Err(ExitError::new(exit_code::USAGE, text));
        }
        (None, _) => {}
    }
    change_ports(definition, &flags.port)?;
    flags.hosts.apply(definition)?;
    add_secrets(definition, &flags.secret)?;
    for (name, amount) in [("cpus", json!(flags.cpus)), ("mem", json!(flags.mem))] {
        // A limit below the reservation would be refused.
        if let Some(limit) = definition.pointer_mut(&format!("/resourceLimits/{name}"))
            && limit.as_f64().zip(amount.as_f64()).is_some_and(|(limit, amount)| limit < amount)
        {
            *limit = amount;
        }
    }
    let Some(fields) = definition.as_object_mut() else { return Ok(()) };
    let mut all_env = env.clone();
    if let Some(variables) = fields.entry("env").or_insert_with(|| json!({})).as_object_mut() {
        variables.extend(env);
        all_env.clone_from(variables);
    }
    fields.extend(flags.cpus.map(|cpus| ("cpus".to_owned(), json!(cpus))));
    fields.extend(flags.mem.map(|mem| ("mem".to_owned(), json!(mem))));
    if let Some((name, command)) = command_field(&flags.command, has_image, &all_env)? {
        fields.retain(|name, _| name != "cmd" && name != "args");
        fields.insert(name, command);
    }
    Ok(())
}

fn change_ports(definition: &mut Value, flags: &[PortFlag]) -> Result<(), ExitError> {
    if flags.is_empty() {
        return Ok(());
    }
    let mode = definition.pointer("/networks/0/mode").and_then(Value::as_str);
    let is_mapped = mode.is_some_and(|mode| mode.starts_with("container"));
    let (parent, name) = if is_mapped { ("/container", "portMappings") } else { ("", "portDefinitions") };
    let Some(fields) = definition.pointer_mut(parent).and_then(Value::as_object_mut) else { return Ok(()) };
    let current = fields.get(name).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let ports = ports(flags, current, is_mapped)?;
    fields.insert(name.to_owned(), Value::Array(ports));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_ports_and_keeps_their_other_settings() {
        let port = |port, service| PortFlag { service, port };
        let mapping = json!({"containerPort": 80, "servicePort": 10000, "name": "http"});
        let mut container =
            json!({"networks": [{"mode": "container/bridge"}], "container": {"portMappings": [mapping]}});
        change_ports(&mut container, &[port(81, None), port(443, Some(8443))]).unwrap();
        let expected = json!([{"containerPort": 81, "servicePort": 10000, "name": "http"},
            {"containerPort": 443, "servicePort": 8443}]);
        assert_eq!(container["container"]["portMappings"], expected);
        let mut process = json!({"networks": [{"mode": "host"}], "portDefinitions": [{"port": 1, "name": "a"}, {"port": 2}]});
        change_ports(&mut process, &[port(9000, None)]).unwrap();
        assert_eq!(process["portDefinitions"], json!([{"port": 9000, "name": "a"}]));
        assert!(change_ports(&mut process, &[port(80, Some(8080))]).is_err());
    }

    #[test]
    fn changes_only_fields_given_by_flags() {
        let container =
            |image: &str| json!({"type": "DOCKER", "docker": {"image": image, "privileged": false}});
        let mut definition =
            json!({"cpus": 0.1, "mem": 128, "env": {"A": "1", "B": "2"}, "container": container("web:1")});
        let flags = UpdateFlags {
            image: Some("web:2".to_owned()),
            env: vec!["B=3=4".to_owned()],
            mem: Some(256),
            ..UpdateFlags::default()
        };
        change(&mut definition, &flags).unwrap();
        let expected =
            json!({"cpus": 0.1, "mem": 256, "env": {"A": "1", "B": "3=4"}, "container": container("web:2")});
        assert_eq!(definition, expected);
    }

    #[test]
    fn replaces_command_of_process_but_gives_it_no_image() {
        let mut definition = json!({"cmd": null, "args": ["sleep", "1"], "env": {}});
        let flags = UpdateFlags { command: vec!["sleep 2".to_owned()], ..UpdateFlags::default() };
        change(&mut definition, &flags).unwrap();
        assert_eq!(definition, json!({"cmd": "sleep 2", "env": {}}));
        let flags = UpdateFlags { image: Some("web:2".to_owned()), ..UpdateFlags::default() };
        assert_eq!(change(&mut definition, &flags).unwrap_err().code, exit_code::USAGE);
    }
}
