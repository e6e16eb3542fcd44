//! SIGHUP of masters and agents.

use base64::Engine as _;
use rustix::process::Signal;

use super::write_private;
use crate::spawned::{Process, eventually, free_addresses, http, platformd};

fn status(address: &str, user: &str) -> Option<u16> {
    let authorization = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(user));
    Some(http(address, "GET", "/metrics", &[("Authorization", &authorization)], "")?.status)
}

#[test]
fn reloads_passwords_and_cluster_secret_at_sighup() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let output = |args: &[&str]| platformd(args).output().unwrap().stdout;
    let (secret, agent_secret) = (output(&["secret", "create"]), file("agent.secret"));
    let secret = write_private(&dir.path().join("cluster.secret"), &secret);
    let derive = || output(&["secret", "agent", "--cluster-secret-file", &secret]);
    write_private(agent_secret.as_ref(), &derive());
    // The agent has the secret that the master had before.
    std::fs::write(&secret, output(&["secret", "create"])).unwrap();
    let credentials = write_private(&dir.path().join("credentials"), b"ann:first-password\n");
    let addresses = free_addresses(3);
    let start = |role: &str, http: &str, secret: &str, flags: &[&str]| {
        let files =
            ["--data-dir", &file(role), "--cluster-secret-file", secret, "--http-credentials", &credentials];
        let network = ["--http", http, "--masters", &addresses[2], "--dns", "off"];
        Process::start(&[&[role], &files[..], &network, flags].concat())
    };
    let master = start("master", &addresses[0], &secret, &["--cluster", &addresses[2]]);
    let agent = start("agent", &addresses[1], &agent_secret, &["--runtime", "process", "--proxy", "off"]);
    let servers = [(&master, &addresses[0]), (&agent, &addresses[1])];
    for (_, address) in servers {
        eventually("it answers", || status(address, "ann:first-password").filter(|status| *status == 200));
    }

    std::fs::write(&credentials, "second-password\n").unwrap();
    for (process, address) in servers {
        process.signal(Signal::HUP);
        process.wait_for_text("line 1 is not NAME:PASSWORD");
        process.wait_for_text("cluster secret reloaded");
        assert_eq!(status(address, "ann:first-password"), Some(200));
    }

    // Both get a third secret, so the agent can only register if both have reloaded it.
    std::fs::write(&credentials, "ann:second-password\n").unwrap();
    std::fs::write(&secret, output(&["secret", "create"])).unwrap();
    std::fs::write(&agent_secret, derive()).unwrap();
    for (process, address) in servers {
        process.signal(Signal::HUP);
        process.wait_for_text("credentials reloaded");
        assert_eq!(status(address, "ann:first-password"), Some(401));
        assert_eq!(status(address, "ann:second-password"), Some(200));
        assert!(!process.text().contains("-password"), "{}", process.text());
    }
    let list = ["agents", "--url", &format!("http://{}", addresses[0]), "--http-credentials", &credentials];
    eventually("the agent registers", || {
        String::from_utf8_lossy(&output(&list)).contains("ready").then_some(())
    });
}
