# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: no targets
    interval: 1m
    input_series:
      - series: up{cluster="dc1", instance="a", job="platformd-masters"}
        values: 1x3 stale
    alert_rule_test:
      - eval_time: 3m
        alertname: PlatformdNotScraped
        exp_alerts: []
      - eval_time: 7m
        alertname: PlatformdNotScraped
        exp_alerts:
          - exp_labels: { job: platformd-masters, severity: critical }
            exp_annotations:
              summary: "Prometheus knows no master, so no other alert can fire."
              action: Check the masters, and the addresses and credentials in http_sd_configs.

  - name: two of three masters fail, and with them the leader
    interval: 1m
    input_series:
      - series: up{cluster="dc1", instance="a", job="platformd-masters"}
        values: 1 0x10
      - series: up{cluster="dc1", instance="b", job="platformd-masters"}
        values: 1x6 0x4
      - series: up{cluster="dc1", instance="c", job="platformd-masters"}
        values: 1x11
      - series: platformd_leader{cluster="dc1", instance="a"}
        values: 1 stale
      - series: platformd_leader{cluster="dc1", instance="b"}
        values: 0 0 1x4 stale
      - series: platformd_leader{cluster="dc1", instance="c"}
        values: 0x11
    alert_rule_test:
      - eval_time: 2m
        alertname: PlatformdNoLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: PlatformdMasterDown
        exp_alerts: []
      - eval_time: 8m
        alertname: PlatformdMasterDown
        exp_alerts:
          - exp_labels: { cluster: dc1, severity: warning }
            exp_annotations:
              summary: "Masters of dc1 that do not answer: 2."
              action: platformd members list
      - eval_time: 8m
        alertname: PlatformdNoLeader
        exp_alerts:
          - exp_labels: { cluster: dc1, severity: critical }
            exp_annotations:
              summary: "dc1 has no leader. Tasks keep running, but lost ones are not replaced."
              action: Start a majority of the masters.

  - name: problems go on across a change of the leader; those with a rule of their own fire only that
    interval: 1m
    input_series:
      - series: platformd_problems{cluster="dc1", instance="a", code="agent_unavailable"}
        values: 2x2 stale
      - series: platformd_problems{cluster="dc1", instance="b", code="agent_unavailable"}
        values: _ _ _ 2x20
      - series: platformd_problems{cluster="dc1", instance="a", code="brake_on"}
        values: 2x2 stale
      - series: platformd_problems{cluster="dc1", instance="b", code="brake_on"}
        values: _ _ _ 2x20
      - series: platformd_problems{cluster="dc1", instance="a", code="backup_failing"}
        values: 2x2 stale
      - series: platformd_problems{cluster="dc1", instance="b", code="backup_failing"}
        values: _ _ _ 2x20
      - series: platformd_problems{cluster="dc1", instance="a", code="app_starting"}
        values: 2x2 stale
      - series: platformd_problems{cluster="dc1", instance="b", code="app_starting"}
        values: _ _ _ 2x20
      - series: platformd_problems{cluster="dc1", instance="b", code="clock_skew"}
        values: _ _ _ 0x20
    alert_rule_test:
      - eval_time: 4m
        alertname: PlatformdAgentUnavailable
        exp_alerts: []
      - eval_time: 5m
        alertname: PlatformdAgentUnavailable
        exp_alerts:
          - exp_labels: { cluster: dc1, severity: warning }
            exp_annotations:
              summary: "Agents of dc1 are not connected."
              action: platformd agents
      - eval_time: 3m
        alertname: PlatformdBrakeOn
        exp_alerts:
          - exp_labels: { cluster: dc1, severity: critical }
            exp_annotations:
              summary: "The brake of dc1 is on: many agents were lost, or the cluster was restored."
              action: platformd status
      - eval_time: 14m
        alertname: PlatformdNeedsAttention
        exp_alerts: []
      - eval_time: 15m
        alertname: PlatformdNeedsAttention
        exp_alerts:
          - exp_labels: { cluster: dc1, code: backup_failing, severity: warning }
            exp_annotations:
              summary: "dc1 needs attention: backup_failing."
              action: platformd status

  - name: an app is down and pending; a stopped one is not, and the outdated copy of a standby does not count
    interval: 1m
    input_series:
      - series: platformd_leader{cluster="dc1", instance="a"}
        values: 1x2 0x20
      - series: platformd_leader{cluster="dc1", instance="b"}
        values: 0x2 1x20
      - series: platformd_app_instances{cluster="dc1", instance="a", app="/web", state="healthy"}
        values: 0x2 2x20
      - series: platformd_app_instances{cluster="dc1", instance="b", app="/web", state="healthy"}
        values: 0x22
      - series: platformd_app_instances{cluster="dc1", instance="a", app="/web", state="pending"}
        values: 2x2 0x20
      - series: platformd_app_instances{cluster="dc1", instance="b", app="/web", state="pending"}
        values: 2x22
      - series: platformd_app_instances{cluster="dc1", instance="b", app="/stopped", state="healthy"}
        values: 0x22
      - series: platformd_app_instances{cluster="dc1", instance="a", app="/other", state="pending"}
        values: 1x22
      - series: platformd_app_instances_desired{cluster="dc1", instance="a", app="/web"}
        values: 2x22
      - series: platformd_app_instances_desired{cluster="dc1", instance="b", app="/web"}
        values: 2x22
      - series: platformd_app_instances_desired{cluster="dc1", instance="b", app="/stopped"}
        values: 0x22
    alert_rule_test:
      - eval_time: 4m
        alertname: PlatformdAppDown
        exp_alerts: []
      - eval_time: 5m
        alertname: PlatformdAppDown
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /web, severity: critical }
            exp_annotations:
              summary: "/web has no healthy instance."
              action: platformd status /web
      - eval_time: 9m
        alertname: PlatformdInstancesPending
        exp_alerts: []
      - eval_time: 10m
        alertname: PlatformdInstancesPending
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /web, severity: warning }
            exp_annotations:
              summary: "Instances of /web are pending."
              action: platformd explain /web

  - name: 10% of the requests fail; 2% do not count, nor do a few requests
    interval: 1m
    input_series:
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/web", result="2xx"}
        values: 0+900x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/web", result="5xx"}
        values: 0+40x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/web", result="failed"}
        values: 0+60x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/good", result="2xx"}
        values: 0+980x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/good", result="5xx"}
        values: 0+20x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/idle", result="5xx"}
        values: 0+1x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/good", result="abandoned"}
        values: 0+300x10
      - series: platformd_app_requests_total{cluster="dc1", instance="a", app="/stuck", result="abandoned"}
        values: 0+60x10
    alert_rule_test:
      - eval_time: 8m
        alertname: PlatformdAppHangs
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /stuck, severity: critical }
            exp_annotations:
              summary: "Clients give up waiting for most requests to /stuck."
              action: platformd top /stuck
      - eval_time: 8m
        alertname: PlatformdAppErrors
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /web, severity: critical }
            exp_annotations:
              summary: "/web fails 5% or more of its requests."
              action: platformd logs /web

  - name: each master counts the same failures; lost tasks are the fault of their agent; a deleted app is no trouble
    interval: 1m
    input_series:
      - series: platformd_app_instances_desired{cluster="dc1", instance="a", app="/web"}
        values: 1x45
      - series: platformd_app_instances_desired{cluster="dc1", instance="a", app="/twice"}
        values: 1x45
      - series: platformd_app_instances_desired{cluster="dc1", instance="a", app="/lost"}
        values: 1x45
      - series: platformd_app_instances_desired{cluster="dc1", instance="a", app="/deleted"}
        values: 1x16 stale
      - series: platformd_app_task_failures_total{cluster="dc1", instance="a", app="/deleted", cause="exit"}
        values: 0x15 9x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="a", app="/web", cause="exit"}
        values: 0x15 2x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="a", app="/web", cause="health"}
        values: 0x15 1x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="a", app="/twice", cause="exit"}
        values: 0x15 2x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="a", app="/lost", cause="lost"}
        values: 0x15 9x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="b", app="/web", cause="exit"}
        values: 0x15 2x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="b", app="/web", cause="health"}
        values: 0x15 1x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="b", app="/twice", cause="exit"}
        values: 0x15 2x30
      - series: platformd_app_task_failures_total{cluster="dc1", instance="b", app="/lost", cause="lost"}
        values: 0x15 9x30
    alert_rule_test:
      - eval_time: 18m
        alertname: PlatformdAppCrashing
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /web, severity: warning }
            exp_annotations:
              summary: "Tasks of /web have failed three times or more in 15 minutes."
              action: platformd logs --previous /web
      - eval_time: 35m
        alertname: PlatformdAppCrashing
        exp_alerts: []

  - name: the first failed upgrade of an app counts
    interval: 1m
    input_series:
      - series: platformd_app_deployments_total{cluster="dc1", instance="a", app="/web", result="failed"}
        values: 0x4 1x40
      - series: platformd_app_deployments_total{cluster="dc1", instance="b", app="/web", result="failed"}
        values: 0x4 1x40
    alert_rule_test:
      - eval_time: 4m
        alertname: PlatformdUpgradeFailed
        exp_alerts: []
      - eval_time: 5m
        alertname: PlatformdUpgradeFailed
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /web, severity: warning }
            exp_annotations:
              summary: "An upgrade of /web has failed in the last 30 minutes."
              action: platformd status /web
      - eval_time: 40m
        alertname: PlatformdUpgradeFailed
        exp_alerts: []

  - name: a job fails until a run succeeds
    interval: 1m
    input_series:
      - series: platformd_leader{cluster="dc1", instance="a"}
        values: 1x2 0x20
      - series: platformd_leader{cluster="dc1", instance="b"}
        values: 0x2 1x20
      - series: platformd_job_failing{cluster="dc1", instance="a", job_id="backup"}
        values: 1x9 0x5
      - series: platformd_job_failing{cluster="dc1", instance="b", job_id="backup"}
        values: 1x9 0x5
    alert_rule_test:
      - eval_time: 3m
        alertname: PlatformdJobFailing
        exp_alerts:
          - exp_labels: { cluster: dc1, job_id: backup, severity: warning }
            exp_annotations:
              summary: "The job backup has failed since its last success."
              action: platformd job history backup
      - eval_time: 10m
        alertname: PlatformdJobFailing
        exp_alerts: []

  - name: a backup is old until the next one is complete
    interval: 1m
    input_series:
      - series: platformd_volume_backup_age_seconds{cluster="dc1", instance="a", app="/shop", volume="7b3e91d0"}
        values: 180060+60x9 0+60x5
      - series: platformd_volume_backup_age_seconds{cluster="dc1", instance="a", app="/db", volume="5c0ffee1"}
        values: 86400+60x15
    alert_rule_test:
      - eval_time: 6m
        alertname: PlatformdVolumeBackupOld
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /shop, severity: warning }
            exp_annotations:
              summary: "A volume of /shop has had no complete backup for two days."
              action: platformd volumes backup /shop
      - eval_time: 11m
        alertname: PlatformdVolumeBackupOld
        exp_alerts: []

  - name: a backup that is not read back
    interval: 1m
    input_series:
      - series: platformd_volume_backup_verified_age_seconds{cluster="dc1", instance="a", app="/shop", volume="7b3e91d0"}
        values: 800000+60x9 0+60x5
      - series: platformd_volume_backup_verified_age_seconds{cluster="dc1", instance="a", app="/db", volume="5c0ffee1"}
        values: 604800+60x15
    alert_rule_test:
      - eval_time: 6m
        alertname: PlatformdVolumeBackupUnverified
        exp_alerts:
          - exp_labels: { cluster: dc1, app: /shop, severity: warning }
            exp_annotations:
              summary: "No backup of a volume of /shop was read back for nine days."
              action: platformd volumes backup /shop
      - eval_time: 11m
        alertname: PlatformdVolumeBackupUnverified
        exp_alerts: []
