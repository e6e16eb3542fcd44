//! A private port opens only with consent, or in an automatic rollback.

use super::*;

const REFUSED: [&str; 2] = ["port 80 of /shop/web would lose its privacy", "exit 1"];

impl Shop {
    fn publish(&self, tag: u32, ports: &str) {
        self.write(
            "compose.yaml",
            &format!("name: shop\nservices: {{web: {{image: 'a:{tag}', ports: [{ports}]}}}}"),
        );
    }
}

#[tokio::test]
async fn no_command_takes_privacy_from_a_port_without_consent() {
    let mut shop = Shop::new();
    shop.publish(1, "'8000:80'");
    shop.change("deploy .", &[]).await;
    shop.change("update shop/web --private", &[]).await;
    for line in ["deploy .", "update shop/web --private=false", "rollback shop/web"] {
        shop.expect(&format!("unasked {line} -d"), &REFUSED).await;
    }
    shop.publish(2, "'127.0.0.1:8000:80'");
    shop.change("deploy .", &[]).await;
    shop.expect("unasked rollback shop --to 1 -d", &REFUSED).await;
    for ports in ["'8001:80'", "'8000:81'"] {
        shop.publish(2, ports);
        shop.expect("unasked deploy . -d", &REFUSED).await;
    }
    assert!(shop.spec("web").is_private_port(0));
    shop.change("deploy . --yes", &[]).await;
    assert!(!shop.spec("web").is_private_port(0));
}

#[tokio::test]
async fn a_private_port_beside_a_public_one_may_stay_or_go() {
    let mut shop = Shop::new();
    let both = "'127.0.0.1:7000:80', '8000:80', '127.0.0.1:9000:80'";
    for (tag, ports) in [(1, both), (2, both), (3, "'8000:80'")] {
        shop.publish(tag, ports);
        shop.change("unasked deploy .", &[]).await;
    }
    assert_eq!(shop.spec("web").service_ports(), [8000]);
}

#[tokio::test]
async fn automatic_rollback_restores_the_open_version_whole() {
    let mut shop = Shop::new();
    shop.publish(1, "'8000:80'");
    shop.change("deploy .", &[]).await;
    let open = shop.spec("web");
    shop.publish(2, "'127.0.0.1:8000:80'");
    shop.expect("deploy . -d", &["exit 0"]).await;
    shop.settle(Some("web"));
    assert_eq!(shop.spec("web"), open);
}
