//! The networks of projects, with a real engine. Each agent has a proxy and networks of its own, so containers on different
//! agents reach each other only through the peer ports.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use platformd::domain::AppId;
use platformd::testkit::image::{TestImage, docker};
use platformd::testkit::test_not_run;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::{Cluster, Process, Response, eventually, get, http, running, task_ports};
use super::readiness::run;
use crate::docker_proxy::{DockerProxy, REMOVE, STOP};
use crate::spawned::{DEADLINE, free_addresses, http_within};

/// The image has bash, which resolves names and opens connections.
fn image(version: &str) -> Option<TestImage> {
    let has_nft = std::process::Command::new("nft").args(["list", "tables"]).output();
    if !has_nft.is_ok_and(|output| output.status.success()) {
        test_not_run("needs root and nft");
        return None;
    }
    TestImage::with_program(version, Path::new("/bin/bash"))
}

/// Lets these tests run one at a time, also across processes. Keep the file until the cluster is gone.
///
/// Their agents stand for many machines, but share the nftables of one kernel with each other and with Docker. Side by
/// side, they can stretch a restart beyond the time for which the proxy holds clients.
#[must_use]
fn wait_for_turn() -> File {
    let path = std::env::temp_dir().join("platformd-test-project-network.lock");
    let file = File::open(&path).or_else(|_| File::create(&path)).unwrap();
    file.lock().unwrap();
    file
}

/// Agent `n` has the host name `127.0.0.{n + 2}`.
fn add_agent(cluster: &mut Cluster) {
    cluster.proxy = ["127.0.0.2", "127.0.0.3", "127.0.0.4"][cluster.agents.len()];
    cluster.agent_flags = flags(&[]);
    cluster.add_agent();
}

/// Tests have no DNS by default, and so no resolver.
fn flags(more: &[&str]) -> Vec<String> {
    ["--dns", &free_addresses(1)[0]].iter().chain(more).map(ToString::to_string).collect()
}

/// Responds with `text` on the ports 80 and 81, which it does not declare.
fn server(image: &TestImage, id: &str, text: &str, agent: usize) -> Value {
    json!({"id": id, "cpus": 0.1, "mem": 32, "networks": [{"mode": "project"}], "backoffSeconds": 0,
        "cmd": format!("printf {text} >/version; /probe serve 81 & exec /probe serve 80"),
        "constraints": [["hostname", "IS", format!("127.0.0.{}", agent + 2)]],
        "upgradeStrategy": {"minReadySeconds": 1},
        "container": {"type": "DOCKER", "docker": {"image": image.name()}, "portMappings": []}})
}

fn post(api: &str, apps: &[Value]) -> Response {
    let body = json!({"definitions": apps}).to_string();
    eventually("a leader answers", || {
        let response = http(api, "POST", "/v1/definitions", &[("Content-Type", "application/json")], &body)?;
        (response.status != 503).then_some(response)
    })
}

fn deploy(api: &str, apps: &[Value]) {
    let response = post(api, apps);
    assert_eq!(response.status, 200, "{}", response.body);
    eventually("the deployment ends", || get(api, "/v2/deployments").filter(|it| it.json() == json!([])));
}

fn container(api: &str, app: &str) -> String {
    format!("pd-{}", running(&[api.to_owned()], app, 1)[0]["id"].as_str().unwrap())
}

fn bash(container: &str, script: &str) -> Result<String, String> {
    docker(&["exec", container, "bash", "-c", script]).map(|text| text.trim().to_owned())
}

/// `printf` would write each line on its own, and the server resets a connection with unread data.
const REQUEST: &str = r"cat <<<$'GET / HTTP/1.0\r\n\r' >&3 && tail -n 1 <&3";

/// The body of the response. Empty if there is none.
fn fetch(container: &str, host: &str, port: u16) -> String {
    bash(container, &format!("exec 3<>/dev/tcp/{host}/{port} && {REQUEST}")).unwrap_or_default()
}

fn networks(dir: &str) -> usize {
    let filter = format!("label=platformd.dir={dir}");
    docker(&["network", "ls", "--quiet", "--filter", &filter]).unwrap().lines().count()
}

fn address_of(app: &str) -> String {
    AppId::parse(app).unwrap().project_address().to_string()
}

#[test]
fn reaches_apps_by_name_on_any_agent_and_keeps_projects_apart() {
    let Some(image) = image("names") else { return };
    let _turn = wait_for_turn();
    let mut cluster = Cluster::start(1, 0, "docker");
    (0..2).for_each(|_| add_agent(&mut cluster));
    let api = &cluster.http[0].clone();
    let private: u16 = free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap();
    let mut db = server(&image, "/shop/db", "shop-db", 1);
    db["networks"][0]["aliases"] = json!(["Main_DB"]);
    db["container"]["portMappings"] = json!([{"containerPort": 80, "hostPort": 0, "servicePort": private}]);
    db["labels"] = json!({"PLATFORMD_0_PRIVATE": "true"});
    let mut late = server(&image, "/shop/late", "late", 1);
    late["cmd"] =
        json!("printf late >/version; until [ -e /tmp/go ]; do sleep 0.1; done; exec /probe serve 80");
    let others = [("/shop/web", "shop-web"), ("/shop/cache", "shop-cache"), ("/blog/db", "blog-db")];
    let others = others.map(|(id, text)| server(&image, id, text, 0));
    deploy(api, &[&[db, late], others.as_slice()].concat());
    let [web, blog, late] = ["/shop/web", "/blog/db", "/shop/late"].map(|it| container(api, it));

    assert_eq!(fetch(&web, "cache", 81), "shop-cache", "on the same agent");
    assert_eq!(fetch(&web, "db", 81), "shop-db", "on another agent");
    assert_eq!(fetch(&web, "MAIN_db", 80), "shop-db");
    assert_eq!(fetch(&late, "web", 80), "shop-web");
    assert_eq!(fetch(&web, &address_of("/shop/db"), 80), "shop-db");
    let own =
        docker(&["inspect", "--format", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", &web]);
    let (own, hosts) = (own.unwrap(), bash(&web, "cat /etc/hosts").unwrap());
    assert!(hosts.lines().any(|line| line.starts_with(own.trim()) && line.ends_with(" web")), "{hosts}");

    let waiting = format!("exec 3<>/dev/tcp/late/80 && : >/tmp/connected && {REQUEST}");
    std::thread::scope(|scope| {
        let response = scope.spawn(|| bash(&web, &waiting));
        eventually("the client has connected", || bash(&web, "[ -e /tmp/connected ]").ok());
        bash(&late, ": >/tmp/go").unwrap();
        assert_eq!(response.join().unwrap().as_deref(), Ok("late"));
    });

    assert_eq!(fetch(&blog, "db", 80), "blog-db");
    assert_eq!(fetch(&blog, &address_of("/shop/cache"), 80), "");
    let through_service_port = |container: &str| fetch(container, "shop-db.service.consul", private);
    assert_eq!(through_service_port(&web), "shop-db");
    assert_eq!(through_service_port(&blog), "");
    assert_eq!(get(&format!("127.0.0.2:{private}"), "/").unwrap().body, "shop-db");

    let port = std::fs::read_to_string(cluster.data_dir("agent1/proxy.peer-port")).unwrap();
    let mut stranger = TcpStream::connect(format!("127.0.0.3:{}", port.trim())).unwrap();
    stranger.write_all(&[b"PDP1".as_slice(), &[7; 32]].concat()).unwrap();
    assert_eq!(stranger.read(&mut [0]).unwrap_or(0), 0, "a caller without the key gets nothing");

    let counts = || [0, 1].map(|n| networks(&cluster.data_dir(&format!("agent{n}"))));
    assert_eq!(counts(), [2, 1]);
    assert_eq!(http(api, "DELETE", "/v2/groups/shop", &[], "").unwrap().status, 200);
    eventually("the unused networks are removed", || (counts() == [1, 0]).then_some(()));
}

#[test]
fn connects_single_instances_of_one_host_directly_and_names_each_instance() {
    let Some(image) = image("direct") else { return };
    let _turn = wait_for_turn();
    let mut cluster = Cluster::start(1, 0, "docker");
    (0..2).for_each(|_| add_agent(&mut cluster));
    let api = &cluster.http[0];
    let mut far = server(&image, "/shop/far", "far", 1);
    far["labels"] = json!({"compose.udp-ports": "8125"});
    deploy(api, &[server(&image, "/shop/web", "web", 0), server(&image, "/shop/db", "db", 0), far]);
    let [web, db, far] = ["/shop/web", "/shop/db", "/shop/far"].map(|it| container(api, it));
    for (container, name) in [(&db, "db"), (&far, "far")] {
        let host_name = bash(container, "echo $HOSTNAME").unwrap();
        for host in
            [host_name, format!("tasks.{name}"), format!("shop-{name}-1"), format!("{name}.shop_default")]
        {
            eventually(&host, || (fetch(&web, &host, 81) == name).then_some(()));
        }
    }
    eventually("the server sees the client's own address and port", || {
        let sockets =
            bash(&web, &format!("exec 3<>/dev/tcp/db/80 && cat /proc/net/tcp && {REQUEST}")).ok()?;
        let own = sockets.lines().find(|line| line.contains(":0050 01 "))?.split_whitespace().nth(1)?;
        bash(&db, "cat /proc/net/tcp").ok()?.contains(own).then_some(())
    });
    let status = get(api, "/v1/status").unwrap().body;
    assert!(status.contains("/shop/db on 127.0.0.2 cannot reach its UDP port 8125"), "{status}");
}

#[test]
fn loses_no_connection_during_upgrades_and_waits_for_an_app_that_stops_first() {
    let Some(image) = image("upgrades") else { return };
    let _turn = wait_for_turn();
    let mut cluster = Cluster::start(1, 0, "docker");
    (0..2).for_each(|_| add_agent(&mut cluster));
    let api = &cluster.http[0];
    let port: u16 = free_addresses(1)[0].rsplit(':').next().unwrap().parse().unwrap();
    let apps = |version: &str| {
        let mut db = server(&image, "/shop/db", version, 1);
        db["container"]["volumes"] = json!([{"containerPath": "/data", "project": "data", "mode": "RW"}]);
        db["container"]["portMappings"] = json!([{"containerPort": 80, "hostPort": 0, "servicePort": port}]);
        db["labels"] = json!({"PLATFORMD_0_MODE": "http"});
        [db, server(&image, "/shop/api", version, 1), server(&image, "/shop/web", "web", 0)]
    };
    deploy(api, &apps("1"));
    eventually("the first version is ready", || {
        get(&format!("127.0.0.2:{port}"), "/").filter(|it| it.body == "1")
    });
    let web = container(api, "/shop/web");
    let client = |name: &str| {
        let request = format!("(exec 3<>/dev/tcp/{name}/81 && {REQUEST}) 2>&1");
        format!("until [ -e /tmp/end ]; do {request}; echo; : >/tmp/{name}; sleep 0.02; done; {request}")
    };
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (web, client) = (&web, &client);
        let by_name = ["db", "api"].map(|name| scope.spawn(move || bash(web, &client(name)).unwrap()));
        let by_port = scope.spawn(|| {
            let mut bodies = String::new();
            loop {
                let is_last = is_done.load(Ordering::Relaxed);
                // The proxy holds the request for up to 30 s, and then responds with an error.
                let sent_at = Instant::now();
                bodies += &match http_within(DEADLINE, &format!("127.0.0.2:{port}"), "POST", "/", &[], "") {
                    Ok(response) => format!("{}\n", response.body),
                    Err(error) => format!("{error} after {} s\n", sent_at.elapsed().as_secs()),
                };
                if is_last {
                    return bodies;
                }
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        let upgrade = scope.spawn(|| {
            eventually("the clients run", || bash(web, "[ -e /tmp/db -a -e /tmp/api ]").ok());
            deploy(api, &apps("2"));
        });
        let upgraded = upgrade.join();
        is_done.store(true, Ordering::Relaxed);
        bash(web, ": >/tmp/end").unwrap();
        upgraded.unwrap();
        for (name, client) in ["db", "api", "the port"].into_iter().zip(by_name.into_iter().chain([by_port]))
        {
            let bodies = client.join().unwrap();
            let distinct: std::collections::BTreeSet<&str> = bodies.lines().collect();
            assert_eq!(distinct, ["1", "2"].into(), "{name}");
        }
    });
}

#[test]
fn keeps_connecting_agents_after_changes_of_leader_key_and_proxy() {
    let Some(image) = image("peers") else { return };
    let _turn = wait_for_turn();
    let mut cluster = Cluster::start(3, 0, "docker");
    (0..2).for_each(|_| add_agent(&mut cluster));
    let leader = cluster.leader();
    let api = &cluster.http[(leader + 1) % 3].clone();
    deploy(api, &[server(&image, "/shop/web", "web", 0)]);
    let web = container(api, "/shop/web");

    cluster.masters[leader] = None;
    let peer_port = free_addresses(1)[0].rsplit(':').next().unwrap().to_owned();
    cluster.agent_flags = flags(&["--peer-port", &peer_port]);
    cluster.proxy = "127.0.0.4";
    cluster.add_agent();
    deploy(api, &[server(&image, "/shop/db", "db", 2)]);
    let db = container(api, "/shop/db");
    assert_eq!([fetch(&web, "db", 80), fetch(&db, "web", 80)], ["db", "web"]);
    TcpStream::connect(format!("127.0.0.4:{peer_port}")).unwrap();

    let stored_key = |cluster: &Cluster| {
        let copy = std::fs::read(cluster.data_dir("agent2/traffic.copy")).ok()?;
        let key = copy.windows(9).position(|it| it == b"peer_keys")?;
        Some(copy.get(key..key + 48)?.to_vec()).filter(|it| it.windows(7).any(|it| it == b"current"))
    };
    let first_key = eventually("the agent has a key", || stored_key(&cluster));

    // The proxy of agent 0 keeps the previous key.
    (cluster.agents[0], cluster.agents[1]) = (None, None);
    eventually("the agent is removed", || {
        let listed = get(api, "/v1/agents")?.json();
        let Some(agent) = listed["agents"].as_array()?.iter().find(|it| it["hostname"] == "127.0.0.3") else {
            return Some(());
        };
        http(api, "DELETE", &format!("/v1/agents/{}?force=true", agent["id"].as_str()?), &[], "");
        None
    });
    eventually("the key is replaced", || stored_key(&cluster).filter(|key| *key != first_key));
    assert_eq!([fetch(&web, "db", 80), fetch(&db, "web", 80)], ["db", "web"]);

    let held = format!("exec 3<>/dev/tcp/db/81 && until [ -e /tmp/go ]; do sleep 0.1; done; {REQUEST}");
    std::thread::scope(|scope| {
        let response = scope.spawn(|| bash(&web, &held));
        let is_established =
            |line: &str| line.contains(":0051 ") && line.split_whitespace().nth(3) == Some("01");
        eventually("the connection is open", || {
            bash(&db, "cat /proc/net/tcp").ok()?.lines().any(is_established).then_some(())
        });
        // Other settings make an agent replace its proxy.
        let other = "--ingress-group=other";
        for (n, flags) in [(2, flags(&[other, "--peer-port", &peer_port])), (0, flags(&[other]))] {
            (cluster.agents[n], cluster.agent_flags) = (None, flags);
            cluster.start_agent(n);
            let log = cluster.data_dir(&format!("agent{n}/proxy.log"));
            eventually("the proxy is replaced", || {
                std::fs::read_to_string(&log).ok().filter(|it| it.contains("taken over"))
            });
        }
        let fresh = fetch(&web, "db", 80);
        bash(&web, ": >/tmp/go").unwrap();
        assert_eq!((fresh.as_str(), response.join().unwrap().as_deref()), ("db", Ok("db")));
    });

    cluster.masters.iter_mut().for_each(|master| drop(master.take()));
    cluster.agents.iter_mut().for_each(|agent| drop(agent.take()));
    assert_eq!(fetch(&web, "db", 80), "db", "without masters and agents");
}

#[test]
fn explains_why_agents_cannot_provide_the_network_and_refuses_equal_addresses() {
    let Some(image) = image("explain") else { return };
    let _turn = wait_for_turn();
    let mut cluster = Cluster::start(1, 1, "docker");
    cluster.prelude = "PATH=/nowhere".to_owned();
    add_agent(&mut cluster);
    let api = &cluster.http[0];
    let mut app = server(&image, "/shop/web", "web", 0);
    app["constraints"] = json!([]);
    assert_eq!(post(api, &[app]).status, 200);
    eventually("both reasons are given", || {
        let text = get(api, "/v2/apps/shop/web/explain")?.body;
        (text.contains("remove --proxy off") && text.contains("install nftables")).then_some(())
    });
    let text = run(api, "explain /shop/web", 0);
    assert!(text.contains("cannot provide the network of a project"), "{text}");

    let mut seen = BTreeMap::new();
    let ids = (0..).map(|n| format!("/many/app{n}"));
    let mut pairs = ids.filter_map(|id| Some([seen.insert(address_of(&id), id.clone())?, id]));
    let [first, second] = pairs.next().unwrap().map(|id| server(&image, &id, "x", 0));
    assert_eq!(post(api, &[first]).status, 200);
    let refused = post(api, &[second]);
    assert!(refused.status == 422 && refused.body.contains("give it another id"), "{}", refused.body);
}

fn start_dev(state: &str, more: &[&str]) -> Process {
    let resources = format!("cpus:4;mem:2048;{}", task_ports());
    let addresses = ["--http", "127.0.0.1:0", "--cluster", "127.0.0.1:0", "--dns", &free_addresses(1)[0]];
    Process::start(
        &[["dev", "--data-dir", state, "--resources", &resources].as_slice(), &addresses, more].concat(),
    )
}

#[track_caller]
fn check_clean_stop(dev: &mut Process, state: &str) {
    dev.signal(Signal::INT);
    assert_eq!(dev.wait().code(), Some(0));
    assert_eq!(networks(state), 0, "a network is left");
    assert!(!Path::new(state).join("proxy.firewall").exists());
}

#[test]
fn dev_connects_its_agents_through_the_proxy_or_else_with_aliases() {
    let Some(image) = image("dev") else { return };
    let _turn = wait_for_turn();
    for (proxy, uses_aliases) in [("127.0.0.1", false), ("off", true)] {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state").display().to_string();
        let mut dev = start_dev(&state, &["--agents", "2", "--proxy", proxy]);
        let api = &dev.word_after("API      http://");
        let mut web = server(&image, "/shop/web", "web", 0);
        web["constraints"] = json!([["hostname", "IS", "localhost"]]);
        let results = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            deploy(api, &[web, server(&image, "/shop/db", "db", 0)]);
            let web = container(api, "/shop/web");
            (fetch(&web, "db", 81), networks(&state))
        }));
        let text = dev.text();
        check_clean_stop(&mut dev, &state);
        assert_eq!(results.unwrap(), ("db".to_owned(), 1), "{text}");
        assert_eq!(text.contains("Docker's aliases"), uses_aliases, "{text}");
    }
}

#[test]
fn dev_waits_for_a_slow_engine_to_remove_its_containers_and_networks() {
    let Some(image) = image("slow") else { return };
    let _turn = wait_for_turn();
    for call in [REMOVE, STOP] {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state").display().to_string();
        let engine = DockerProxy::start(dir.path().join("docker.sock"));
        let socket = engine.path().to_str().unwrap();
        let mut dev = start_dev(&state, &["--agents", "1", "--proxy", "off", "--docker-socket", socket]);
        let api = &dev.word_after("API      http://");
        let mut web = server(&image, "/shop/web", "web", 0);
        web["constraints"] = json!([]);
        deploy(api, &[web]);
        let filter = format!("name={}", container(api, "/shop/web"));
        assert_eq!(networks(&state), 1);
        engine.before(call, || std::thread::sleep(Duration::from_secs(9)));
        check_clean_stop(&mut dev, &state);
        assert_eq!(docker(&["ps", "--all", "--quiet", "--filter", &filter]).unwrap().trim(), "");
    }
}
