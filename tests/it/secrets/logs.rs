//! No secret reaches the log of a master, an agent or a proxy, even with `--log trace`.

use platformd::testkit::has_programs;
use platformd::testkit::image::TestImage;

use super::containers::WithContainers;
use super::*;

#[test]
fn trace_shows_no_password_token_login_or_key() {
    if !has_programs(&["curl"]) {
        return;
    }
    let Some(image) = TestImage::shared("v1") else { return };
    let mut cluster = Cluster::new();
    let secret = cluster.new_secret();
    cluster.write_secrets(&[&secret]);
    let password = format!("ann:{MARKED}");
    cluster.write_private("credentials", &password);
    let login = base64::engine::general_purpose::STANDARD.encode(format!("a:-{MARKED}"));
    let [ingress, registry] = free_addresses(2).try_into().unwrap();
    cluster.write_private("docker.json", &json!({"auths": {&registry: {"auth": login}}}).to_string());
    let (api, credentials) = (cluster.api.clone(), cluster.file("credentials"));
    cluster.master = Some(cluster.start(
        "master",
        &["--http", &api, "--cluster", &cluster.address, "--http-credentials", &credentials],
    ));
    let (resources, config) = (format!("cpus:4;mem:2048;{}", task_ports()), cluster.file("docker.json"));
    let network = ["--http", "127.0.0.1:0", "--masters", &cluster.address, "--ingress-https", &ingress];
    cluster.agent =
        Some(cluster.start(
            "agent",
            &[&network[..], &["--resources", &resources, "--docker-config", &config]].concat(),
        ));
    let admin = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(&password));
    let send = |authorization: &str, method: &str, path: &str, body: &str| {
        eventually(path, || {
            http(&api, method, path, &[("Authorization", authorization)], body).filter(|it| it.status < 300)
        })
    };
    let agent = eventually("the agent registers", || {
        send(&admin, "GET", "/v1/agents", "").json()["agents"][0]["id"].as_str().map(str::to_owned)
    });
    let running = WithContainers(cluster, agent);

    let token =
        send(&admin, "POST", "/v1/tokens", r#"{"name": "ci", "role": "admin"}"#).json()["token"].take();
    let bearer = format!("Bearer {}", token.as_str().unwrap());
    send(&bearer, "PUT", "/v1/secrets/db", MARKED);
    let certified = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
    let key = certified.signing_key.serialize_pem();
    send(
        &bearer,
        "POST",
        "/v1/certificates",
        &json!({"chain": certified.cert.pem(), "key": key}).to_string(),
    );
    let app = |image: &str, labels: Value| {
        json!({
            "cpus": 0.1, "mem": 32, "secrets": {"db": {"source": "db"}}, "env": {"DB": {"secret": "db"}}, "labels": labels,
            "networks": [{"mode": "container/bridge"}], "upgradeStrategy": {"minReadySeconds": 0},
            "container": {"docker": {"image": image}, "portMappings": [{"containerPort": 8080, "servicePort": crate::cluster::host_names::free_port().parse::<u16>().unwrap()}]},
        })
    };
    send(
        &bearer,
        "PUT",
        "/v2/apps/web",
        &app(image.name(), json!({"PLATFORMD_0_HOST": "shop.example"})).to_string(),
    );
    send(&bearer, "PUT", "/v2/apps/private", &app(&format!("{registry}/private:1"), json!({})).to_string());
    eventually("the pull fails", || {
        send(&bearer, "GET", "/v2/apps/private", "").body.contains("cannot pull").then_some(())
    });
    let port = ingress.rsplit(':').next().unwrap();
    eventually("the proxy forwards a request with a password", || {
        let mut curl = std::process::Command::new("curl");
        curl.args([
            "-fsk",
            "--noproxy",
            "*",
            "-u",
            &password,
            "--resolve",
            &format!("shop.example:{port}:127.0.0.1"),
        ]);
        curl.arg(format!("https://shop.example:{port}/")).output().unwrap().status.success().then_some(())
    });

    let cluster = &running.0;
    let mut logs: Vec<String> = cluster.master.iter().chain(&cluster.agent).map(Process::text).collect();
    logs.push(fs::read_to_string(cluster.file("agent/proxy.log")).unwrap());
    assert!(logs[0].contains("INFO openraft"), "the filter is in force");
    let agent_secret = fs::read_to_string(cluster.file("agent.secret")).unwrap();
    for log in logs {
        assert_unmarked("a log", log.as_bytes());
        for value in [&admin, &login, &bearer, &secret, &agent_secret, key.lines().nth(2).unwrap()] {
            assert!(!log.contains(&value.trim()[value.trim().len() - 20..]), "a log contains {value}");
        }
    }
}

#[test]
fn quotes_no_secret_of_a_task_that_has_crashed() {
    let (cluster, _) = Cluster::start_secured();
    cluster.set("/shop/db", format!("postgres://shop:{MARKED}@db"));
    let app = json!({
        "id": "/shop/web", "cmd": "echo \"without the host: ${DB%@*}\"; echo \"cannot connect to $DB\" >&2; exit 1",
        "cpus": 0.1, "mem": 32, "secrets": {"db": {"source": "/shop/db"}}, "env": {"DB": {"secret": "db"}},
    });
    cluster.write_private("web.json", &app.to_string());
    // Each command also checks that its output lacks the value.
    cluster.expect("deploy web.json", 6, "cannot connect to ***");
    eventually("the last lines arrive", || {
        cluster
            .run(&["explain", "shop/web"], b"")
            .1
            .contains("without the host: postgres://shop:***")
            .then_some(())
    });
    cluster.expect("events -o wide", 0, "cannot connect to ***");
    assert_unmarked("the log of the agent", cluster.agent.as_ref().unwrap().text().as_bytes());
}

#[test]
fn deploy_quotes_no_secret_of_an_unhealthy_task() {
    let (cluster, _) = Cluster::start_secured();
    cluster.set("/shop/db", MARKED);
    let check = json!({
        "protocol": "COMMAND", "command": {"value": "false"}, "gracePeriodSeconds": 0, "intervalSeconds": 2,
        "timeoutSeconds": 1, "maxConsecutiveFailures": 0,
    });
    let app = json!({
        "id": "/shop/web", "cmd": "echo \"cannot log in with $DB\"; sleep 600", "healthChecks": [check],
        "cpus": 0.1, "mem": 32, "secrets": {"db": {"source": "/shop/db"}}, "env": {"DB": {"secret": "db"}},
    });
    cluster.write_private("web.json", &app.to_string());
    // The check never stops the task, so the command quotes one that is still running.
    let deploy = Process::start(&["deploy", &cluster.file("web.json"), "--url", &cluster.api]);
    deploy.wait_for_text("cannot log in with ***");
    assert_unmarked("the output of deploy", deploy.text().as_bytes());
}
