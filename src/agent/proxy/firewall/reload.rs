//! Writes the table again when a reload of the machine's firewall has deleted it, and notices if Docker's rules went with it.

use std::time::Duration;

use tokio::time::sleep;

use super::{Firewall, run_nft};
use crate::host::resources::boot_id;
use crate::proxy::netlink::RulesetEvents;

/// Has the id of the boot in which Docker had rules in nftables. With legacy iptables it has none there, and loses none.
const ENGINE_FILE: &str = "proxy.engine-rules";
/// Docker's chain if it uses iptables, and its table if it uses nftables itself.
const ENGINE_NAMES: [&str; 2] = ["DOCKER", "docker-bridges"];
/// Limits the work if another program deletes the table again and again.
const PAUSE: Duration = Duration::from_millis(50);

impl Firewall {
    /// Ends at once if this process may not use nftables.
    pub(in crate::proxy) async fn watch_ruleset(&self) {
        let Ok(events) = RulesetEvents::subscribe() else { return };
        self.check_engine_rules().await;
        loop {
            // Lost events may have been anything.
            let mut names = events.next().await.unwrap_or_else(|_| vec![(self.table.clone(), true)]);
            names.retain(|(name, _)| *name == self.table || ENGINE_NAMES.contains(&name.as_str()));
            // The agent itself deletes an empty table.
            if names.contains(&(self.table.clone(), true))
                && self.written.lock().await.take_if(|rules| !rules.is_empty()).is_some()
            {
                match self.write().await {
                    Ok(()) => tracing::info!("wrote the firewall table again after a reload"),
                    Err(_logged) => self.changed.notify_one(),
                }
                // The new rules may drop other packets.
                self.container_started.notify_one();
            }
            if !names.is_empty() {
                sleep(PAUSE).await;
                self.check_engine_rules().await;
            }
        }
    }

    async fn check_engine_rules(&self) -> Option<()> {
        let (file, boot) = (self.dir.join(ENGINE_FILE), boot_id().ok()?);
        let had_rules = std::fs::read_to_string(&file).is_ok_and(|seen| seen == boot);
        (had_rules || self.marker.exists()).then_some(())?;
        let chains = run_nft(&[], "list chains ip\n").await.ok()?;
        let has_rules = chains.split_whitespace().any(|word| ENGINE_NAMES.contains(&word));
        self.state().lacks_engine_rules = had_rules && !has_rules;
        (has_rules && !had_rules).then(|| std::fs::write(file, boot).ok())?
    }

    pub(super) fn engine_problem(&self) -> Option<String> {
        self.state().lacks_engine_rules.then(|| {
            "a reload of the firewall has deleted Docker's rules, so containers reach no other machine, and new ones may \
             not start; run 'systemctl restart docker', which restarts them"
                .to_owned()
        })
    }
}
