//! A proxy with an ingress, certificates for it, and curl as its client.

use std::process::Output;

use platformd::protocol::{
    Exposure, HostCertificate, HostRoute, IngressChanges, RoutesApplied, ServiceRoutes, TrafficMode,
};
use rcgen::{CertificateParams, DnType, KeyPair};
use tokio::process::Command;

use super::backend::Backend;
use super::harness::{Agent, Proxy, free_port, routes};

pub const FREE_PORTS: [&str; 2] = ["--ingress-http=127.0.0.1:0", "--ingress-https=127.0.0.1:0"];

pub struct FrontDoor {
    pub proxy: Proxy,
    pub agent: Agent,
    pub http: u16,
    pub https: u16,
}

impl FrontDoor {
    pub async fn start(flags: &[&str]) -> Self {
        Self::of(Proxy::start_with(&[&FREE_PORTS, flags].concat())).await
    }

    pub async fn of(proxy: Proxy) -> Self {
        let agent = proxy.connect_agent().await;
        let (http, https) = (agent.ingress.http.unwrap().port(), agent.ingress.https.unwrap().port());
        Self { proxy, agent, http, https }
    }

    /// Makes the proxy serve this certificate, and curl trust no other.
    pub async fn serve(&mut self, certificate: &HostCertificate) -> RoutesApplied {
        std::fs::write(self.proxy.socket.with_extension("pem"), &certificate.chain).unwrap();
        let certificates = vec![certificate.clone()];
        self.agent.change(Vec::new(), IngressChanges { certificates, ..IngressChanges::default() }).await
    }

    /// Whatever host the URL has, curl connects to the proxy.
    pub async fn try_curl(&self, url: &str, options: &[&str]) -> Output {
        let port = if url.starts_with("https") { self.https } else { self.http };
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sS", "--noproxy", "*", "--max-time", "60"]);
        curl.args(["--connect-to", &format!("::127.0.0.1:{port}")]);
        if url.starts_with("https") {
            curl.arg("--cacert").arg(self.proxy.socket.with_extension("pem"));
        }
        curl.args(options).arg(url).output().await.expect("curl is installed")
    }

    pub async fn curl(&self, url: &str, options: &[&str]) -> String {
        let output = self.try_curl(url, options).await;
        assert!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The status, and the target if it is a redirect.
    pub async fn status(&self, url: &str, options: &[&str]) -> String {
        let options = [&["-o", "/dev/null", "-w", "%{http_code} %{redirect_url}"], options].concat();
        self.curl(url, &options).await.trim_end().to_owned()
    }
}

/// Self-signed.
pub fn certificate(id: &str, names: &[&str]) -> HostCertificate {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::new(names.clone()).unwrap());
    params.distinguished_name.push(DnType::CommonName, id);
    let chain = params.self_signed(&key).unwrap().pem();
    HostCertificate { id: id.to_owned(), names, chain, key: key.serialize_pem(), redirects: false }
}

/// Routes such as `a.test` or `a.test/api`.
pub fn exposed(service: ServiceRoutes, hosts: &[&str]) -> ServiceRoutes {
    let route = |route: &&str| {
        let (host, path) = route.split_at(route.find('/').unwrap_or(route.len()));
        HostRoute { host: host.to_owned(), path: path.to_owned(), redirects: false, target: None }
    };
    ServiceRoutes {
        exposure: Exposure { hosts: hosts.iter().map(route).collect(), ..Exposure::default() },
        ..service
    }
}

/// An app in HTTP mode, with a free service port.
pub fn app(backend: &Backend, hosts: &[&str]) -> ServiceRoutes {
    exposed(routes(free_port(), TrafficMode::Http, &[backend]), hosts)
}
