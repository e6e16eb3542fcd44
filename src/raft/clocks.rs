//! The clocks of the members, from what they have reported.

use super::membership::Membership;
use platformd_core::domain::Timestamp;

impl Membership {
    /// The address of the API and the current time of this master, and of each member that has reported its clock recently.
    pub fn clocks(&self) -> Vec<(String, Timestamp)> {
        let others = self.members().into_iter().filter(|member| member.node != self.local_node.node);
        let others =
            others.filter_map(|member| Some((member.at.http, self.address_book.clock(member.node)?)));
        let own = Timestamp::from_millis(self.local_node.clock.now_millis());
        others.chain([(self.local_node.addresses.http.clone(), own)]).collect()
    }
}
