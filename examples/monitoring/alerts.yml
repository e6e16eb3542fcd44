# All masters export the state of the cluster. These rules take the leader's copy and drop the label `instance`, so that
# a fault is one alert, which goes on across a change of the leader.
groups:
  - name: platformd-cluster
    rules:
      - alert: PlatformdNotScraped
        expr: absent(up{job="platformd-masters"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus knows no master, so no other alert can fire.
          action: Check the masters, and the addresses and credentials in http_sd_configs.

      - alert: PlatformdNoLeader
        expr: count by (cluster) (up{job="platformd-masters"}) unless count by (cluster) (platformd_leader == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} has no leader. Tasks keep running, but lost ones are not replaced."
          action: Start a majority of the masters.

      - alert: PlatformdMasterDown
        expr: count by (cluster) (up{job="platformd-masters"} == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Masters of {{ $labels.cluster }} that do not answer: {{ $value }}."
          action: platformd members list

      - alert: PlatformdAgentUnavailable
        expr: max by (cluster) (platformd_problems{code="agent_unavailable"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Agents of {{ $labels.cluster }} are not connected."
          action: platformd agents

      # An agent is scraped through up to two masters, and one of them may be down.
      - alert: PlatformdTargetDown
        expr: count by (cluster, job) (max_over_time(up{job=~"platformd-(agents|apps)"}[1m]) == 0)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Targets of {{ $labels.job }} in {{ $labels.cluster }} that Prometheus cannot scrape: {{ $value }}."
          action: platformd status; the page Status > Targets of Prometheus has the errors

      - alert: PlatformdBrakeOn
        expr: max by (cluster) (platformd_problems{code="brake_on"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The brake of {{ $labels.cluster }} is on: many agents were lost, or the cluster was restored."
          action: platformd status

      # The codes that are left out have a rule of their own, or pass by themselves. New codes are included.
      - alert: PlatformdNeedsAttention
        expr: |
          max by (cluster, code) (platformd_problems{
            code!~"agent_unavailable|master_unreachable|brake_on|job_failing|upgrade_rolled_back|upgrade_errors",
            code!~"app_(failing|errors|pending|differs|starting|recovering|unreachable)"
          }) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} needs attention: {{ $labels.code }}."
          action: platformd status

  - name: platformd-apps
    rules:
      - alert: PlatformdAppDown
        expr: |
          max by (cluster, app) (platformd_app_instances{state="healthy"} and on (cluster, instance) platformd_leader == 1) == 0
          and
          max by (cluster, app) (platformd_app_instances_desired and on (cluster, instance) platformd_leader == 1) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.app }} has no healthy instance."
          action: platformd status {{ $labels.app }}

      - alert: PlatformdAppErrors
        expr: |
          sum by (cluster, app) (increase(platformd_app_requests_total{result=~"5xx|failed|broken|grpc_error"}[5m])) >= 10
          and
          sum by (cluster, app) (rate(platformd_app_requests_total{result=~"5xx|failed|broken|grpc_error"}[5m]))
            / sum by (cluster, app) (rate(platformd_app_requests_total[5m])) >= 0.05
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.app }} fails 5% or more of its requests."
          action: platformd logs {{ $labels.app }}

      - alert: PlatformdAppHangs
        expr: |
          sum by (cluster, app) (increase(platformd_app_requests_total{result="abandoned"}[5m])) >= 10
          and
          sum by (cluster, app) (rate(platformd_app_requests_total{result="abandoned"}[5m]))
            / sum by (cluster, app) (rate(platformd_app_requests_total[5m])) > 0.5
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Clients give up waiting for most requests to {{ $labels.app }}."
          action: platformd top {{ $labels.app }}

      - alert: PlatformdAppCrashing
        expr: |
          max by (cluster, app) (sum without (cause) (increase(platformd_app_task_failures_total{cause!="lost"}[15m]))) >= 3
          and on (cluster, app) platformd_app_instances_desired > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Tasks of {{ $labels.app }} have failed three times or more in 15 minutes."
          action: platformd logs --previous {{ $labels.app }}

      - alert: PlatformdInstancesPending
        expr: max by (cluster, app) (platformd_app_instances{state="pending"} and on (cluster, instance) platformd_leader == 1) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Instances of {{ $labels.app }} are pending."
          action: platformd explain {{ $labels.app }}

      - alert: PlatformdUpgradeFailed
        expr: max by (cluster, app) (increase(platformd_app_deployments_total{result="failed"}[30m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "An upgrade of {{ $labels.app }} has failed in the last 30 minutes."
          action: platformd status {{ $labels.app }}

      - alert: PlatformdJobFailing
        expr: max by (cluster, job_id) (platformd_job_failing and on (cluster, instance) platformd_leader == 1) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The job {{ $labels.job_id }} has failed since its last success."
          action: platformd job history {{ $labels.job_id }}

      # Two nightly backups are missing. Only the leader has the metric.
      - alert: PlatformdVolumeBackupOld
        expr: max by (cluster, app) (platformd_volume_backup_age_seconds) > 50 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A volume of {{ $labels.app }} has had no complete backup for two days."
          action: platformd volumes backup {{ $labels.app }}

      # The weekly verification is two days late. The metric is absent while it is off.
      - alert: PlatformdVolumeBackupUnverified
        expr: max by (cluster, app) (platformd_volume_backup_verified_age_seconds) > 9 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No backup of a volume of {{ $labels.app }} was read back for nine days."
          action: platformd volumes backup {{ $labels.app }}
