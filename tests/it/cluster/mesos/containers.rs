//! Tasks of a framework in real containers.

use platformd::testkit::image::TestImage;

use super::*;

#[test]
fn docker_task_keeps_the_entrypoint_and_its_check_gets_its_variables() {
    let instructions =
        [r#"ENTRYPOINT ["/bin/sh", "-c", "echo got:$*:; exec sleep 1000", "-"]"#, r#"CMD ["default"]"#];
    let Some(image) = TestImage::with_instructions("entrypoint", &instructions) else { return };
    let cluster = Cluster::start(1, 1, "docker");
    let mut scheduler = Scheduler::subscribe(&cluster);
    let container = json!({"type": "DOCKER", "docker": {"image": image.name(), "network": "BRIDGE"}});
    let variables =
        json!({"variables": [{"name": "WORD", "value": "it's"}, {"name": "no-name", "value": ""}]});
    let check = json!({
        "type": "COMMAND", "delay_seconds": 0, "interval_seconds": 1,
        "command": {"value": "[ \"$WORD\" = \"it's\" ]", "environment": variables},
    });
    let cases = [
        ("words", json!({"shell": false, "value": "serve", "arguments": ["a"]}), "got:serve a:"),
        ("arguments", json!({"shell": false, "value": "", "arguments": ["a"]}), "got:a:"),
        ("nothing", json!({"shell": false}), "got:default:"),
        ("shell", json!({"value": "echo alone; exec sleep 1000"}), "alone"),
    ];
    let task = |command| json!({"command": command, "container": container, "health_check": check});
    scheduler.launch_with(&cases.each_ref().map(|(id, command, _)| (*id, task(command))));
    for (id, _, output) in cases {
        let status = std::iter::repeat_with(|| scheduler.update(id))
            .find(|it| it["healthy"].is_boolean() || it["state"] == "TASK_FAILED");
        assert_eq!(status.as_ref().unwrap()["healthy"], true, "{status:?}");
        eventually(output, || {
            (command(&cluster, &format!("logs batch/{id}")).trim() == output).then_some(())
        });
    }
}
