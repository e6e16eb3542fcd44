//! Log entries and events of autoscalers.

use platformd::domain::{AutoscalePolicy, RolloutOptions, ScaleCause};
use platformd::state::event::AppEventKind;

use super::*;

#[test]
fn reads_log_entry_and_events_of_autoscaler() {
    let (app, version) =
        (AppId::parse("/web").unwrap(), SpecVersion(Timestamp::from_millis(1_767_225_600_000)));
    let policy = Some(AutoscalePolicy {
        min: 2,
        max: 20,
        cpu_percent: Some(70),
        requests_per_second: Some(100),
        cooldown_seconds: 300,
        ignores_placeholder: false,
    });
    let causes = [
        ScaleCause::Cpu { percent: 90, target: 70 },
        ScaleCause::Requests { per_second: 140, target: 100 },
        ScaleCause::Limits { min: 2, max: 20 },
    ];
    let mut commands = vec![Command::SetAutoscaling { app: app.clone(), policy }];
    commands.extend(causes.map(|cause| Command::Autoscale {
        app: app.clone(),
        version,
        from: 2,
        to: 3,
        cause,
    }));
    let events = [
        AppEventKind::AutoscalingChanged(policy),
        AppEventKind::Autoscaled { from: 2, to: 3, cause: causes[0] },
    ];
    let options =
        RolloutOptions { max_error_percent: Some(Scalar::from_thousandths(500)), ..Default::default() };
    let stored = (LogEntry { at: version.0, commands }, events, options);
    let bytes = read_or_write("entry-autoscaling.bin", &codec::encode(&stored));
    let read: (LogEntry, [AppEventKind; 2], RolloutOptions) = codec::decode("log entry", &bytes).unwrap();
    assert_eq!(read, stored);
}
