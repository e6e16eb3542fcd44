//! What a repeated change may have done. A master knows only about the attempt that it answers.

use hyper::StatusCode;

use super::http::{MasterClient, Response};
use crate::{ExitError, exit_code};
use platformd_core::api_types::error::ErrorCode;

impl Response {
    /// Whether the request has failed in a way that rules out that it was applied. Gateways cannot know that.
    pub(crate) fn rules_out_change(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE && self.code == ErrorCode::Unavailable
            || self.code == ErrorCode::DatacenterUnreachable
    }

    /// Takes the response to the last attempt.
    ///
    /// # Errors
    /// If it would say that nothing was changed, although an earlier attempt may have made the change.
    pub(crate) fn after_attempts(
        self,
        master: &MasterClient,
        may_have_changed: bool,
    ) -> Result<Self, ExitError> {
        if may_have_changed && self.status.is_server_error() {
            return Err(outcome_unknown(&format!("master {} responded with {}", master.url, self.status)));
        }
        Ok(Self { is_retry: self.is_retry || may_have_changed, ..self })
    }
}

pub(crate) fn outcome_unknown(last_attempt: &str) -> ExitError {
    let text = format!(
        "{last_attempt}, and an earlier attempt got no clear answer; the change may or may not have happened; check \
         before you repeat it"
    );
    ExitError::new(exit_code::FAILED, text)
}
