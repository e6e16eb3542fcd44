//! Names the masters to upgrade when a request needs a higher level than the cluster has.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::context::{Context, Member};
use crate::error::ApiError;
use platformd_core::api_types::error::ErrorCode;
use platformd_core::domain::Level;

/// Replaces the response to such a request, and returns any other as it is.
pub(super) async fn name_in(context: &Context, response: Response) -> Response {
    let Some(needed) = response.extensions().get::<Level>().copied() else { return response };
    refusal(needed, &context.members.list().await).into_response()
}

fn refusal(needed: Level, members: &[Member]) -> ApiError {
    let obstacle = |member: &Member| {
        let address = &member.master.cluster;
        match &member.release {
            Some((version, level)) if *level < needed => {
                Some(format!("upgrade master {address} (it runs {version})"))
            }
            _ if !member.is_reachable => Some(format!("start or replace master {address}")),
            _ => None,
        }
    };
    let steps: Vec<String> = members.iter().filter_map(obstacle).collect();
    let problem =
        format!("The request uses a feature of level {needed}, which the cluster does not have yet");
    if steps.is_empty() {
        let message =
            format!("{problem}. All masters have it; try again in a few seconds, or see the leader's log.");
        return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message);
    }
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{problem}: {}.", steps.join(", ")))
        .with_code(ErrorCode::NeedsUpgrade)
}

#[cfg(test)]
mod tests {
    use super::*;
    use platformd_base::store::Master;

    #[test]
    fn names_masters_that_hold_the_level_back() {
        let member = |cluster: &str, release: Option<(&str, u32)>| Member {
            master: Master { node: 1, http: String::new(), https: None, cluster: cluster.to_owned() },
            is_voter: true,
            is_reachable: release.is_some(),
            entries_behind: None,
            release: release.map(|(version, level)| (version.to_owned(), Level(level))),
            health: Default::default(),
        };
        let members =
            [member("a:1", Some(("0.2.0", 1))), member("b:1", Some(("0.1.0", 0))), member("c:1", None)];
        let error = refusal(Level(1), &members);
        assert_eq!(error.status(), StatusCode::UNPROCESSABLE_ENTITY);
        assert!(
            error.message().ends_with(": upgrade master b:1 (it runs 0.1.0), start or replace master c:1.")
        );
        assert_eq!(refusal(Level(1), &members[..1]).status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}
