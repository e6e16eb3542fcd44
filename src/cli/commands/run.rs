//! `platformd run`: creates an app from flags, and waits until it runs.

use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::ps::format_instances;
use crate::apps::{find_with_summary, parse_name};
use crate::args::task_flags::{add_secrets, check_not_command, command_field, ports, variables};
use crate::client::http::{MasterClient, send_change};
use crate::client::json::Json;
use crate::client::level::check_level;
use crate::follow::accepted::accepted;
use crate::follow::{ChangeKind, follow};
use crate::output::screen::Screen;
use crate::output::{now, print};
use crate::{ExitError, FollowFlags, OutputFormat, RunFlags, exit_code, local_images};
use platformd_core::api_types::error::ErrorCode;
use platformd_core::domain::AppId;

pub(crate) async fn run(
    master: &MasterClient,
    flags: &RunFlags,
    follow_flags: &FollowFlags,
) -> Result<(), ExitError> {
    let (id, mut definition) = app_from_flags(flags)?;
    check_level(master).await?;
    let image = definition.pointer_mut("/container/docker/image").filter(|_| flags.local_image);
    if let Some((image, local)) = image.zip(flags.image.as_ref()) {
        *image = json!(local_images::push(master, local, Some(id.clone())).await?);
    }
    let response = send_change(master, Method::POST, "/v2/apps", Some(Json::of(&definition))).await?;
    if response.status == StatusCode::CONFLICT && response.code != ErrorCode::HostInUse {
        let text = format!("app {id} exists; change it with 'platformd update {id}', or pass another --name");
        return Err(ExitError::new(exit_code::FAILED, text));
    }
    let change = accepted(master, id.clone(), response, ChangeKind::Definition).await?;
    follow(master, &[change], follow_flags).await?;
    if follow_flags.detach {
        return Ok(());
    }
    let app = find_with_summary(master, &id).await?;
    print(&format_instances(&app, now(), OutputFormat::Table, &Screen::stdout()))
}

/// The definition of an app with an image, a command, or both.
fn app_from_flags(flags: &RunFlags) -> Result<(AppId, Value), ExitError> {
    if let Some(image) = &flags.image {
        check_not_command(image, "an image", "run")?;
    }
    // `nginx` of `registry:5000/library/nginx:1.27`, or of `/usr/sbin/nginx`.
    let source = flags.image.as_ref().or(flags.command.first());
    let missing = || ExitError::new(exit_code::USAGE, "missing image or command; see --help");
    let source = source.ok_or_else(missing)?;
    let default_name =
        source.split_whitespace().next().and_then(|first| first.rsplit('/').next()).unwrap_or_default();
    let default_name = default_name.split([':', '@']).next().unwrap_or_default().to_lowercase();
    let id = parse_name(flags.name.as_deref().unwrap_or(&default_name))?;
    let env = variables(&flags.env, &flags.env_key)?;
    let mut app = json!({
        "id": id.as_str(), "instances": flags.instances, "cpus": flags.cpus, "mem": flags.mem, "env": env,
    });
    add_secrets(&mut app, &flags.secret)?;
    let env = app.get("env").and_then(Value::as_object).cloned().unwrap_or_default();
    let command = command_field(&flags.command, flags.image.is_some(), &env)?;
    let Some(fields) = app.as_object_mut() else { return Ok((id, app)) };
    if let Some(image) = &flags.image {
        let ports = ports(&flags.port, &[], true)?;
        fields.insert("networks".to_owned(), json!([{ "mode": "container/bridge" }]));
        let container = json!({ "type": "DOCKER", "docker": { "image": image }, "portMappings": ports });
        fields.insert("container".to_owned(), container);
    } else {
        fields.insert("portDefinitions".to_owned(), Value::Array(ports(&flags.port, &[], false)?));
    }
    fields.extend(command);
    flags.hosts.apply(&mut app)?;
    Ok((id, app))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PortFlag;

    #[test]
    fn names_app_after_its_image_or_command() {
        let flags = |image: Option<&str>, command: &[&str]| RunFlags {
            local_image: false,
            image: image.map(str::to_owned),
            command: command.iter().map(|part| (*part).to_owned()).collect(),
            port: vec![PortFlag { service: None, port: 80 }],
            env: vec!["A=kv:x".to_owned()],
            env_key: vec!["B=shop/b".to_owned()],
            ..RunFlags::default()
        };
        let (id, app) = app_from_flags(&flags(Some("registry:5000/library/nginx:1.27"), &[])).unwrap();
        assert_eq!(id.as_str(), "/nginx");
        assert_eq!(app["container"]["portMappings"], json!([{"containerPort": 80}]));
        let (id, app) = app_from_flags(&flags(None, &["/usr/bin/sleep", "100"])).unwrap();
        assert_eq!((id.as_str(), &app["args"]), ("/sleep", &json!(["/usr/bin/sleep", "100"])));
        let (_, app) = app_from_flags(&flags(None, &["sleep 100"])).unwrap();
        assert_eq!(app["cmd"], "sleep 100");
        assert_eq!(app["env"], json!({"A": "kv:x", "B": {"kv": "shop/b"}}));
        assert_eq!(app_from_flags(&flags(None, &[])).unwrap_err().code, exit_code::USAGE);
        let error = app_from_flags(&flags(Some("exec sleep 9"), &[])).unwrap_err().message;
        assert!(error.ends_with("platformd run -- 'exec sleep 9'"), "{error}");
    }

    #[test]
    fn maps_service_port_to_container_but_not_to_process() {
        let mut flags = RunFlags {
            image: Some("nginx".to_owned()),
            port: vec![PortFlag { service: Some(8080), port: 80 }],
            ..RunFlags::default()
        };
        let (_, app) = app_from_flags(&flags).unwrap();
        let expected = json!([{"containerPort": 80, "servicePort": 8080}]);
        assert_eq!(app["container"]["portMappings"], expected);
        (flags.image, flags.command) = (None, vec!["serve".to_owned()]);
        assert!(app_from_flags(&flags).unwrap_err().message.contains("$PORT0"));
    }
}
