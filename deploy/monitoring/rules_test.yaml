# promtool test rules rules_test.yaml
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - name: a degraded site is one alert, which names its failed checks
    interval: 1m
    input_series:
      - {series: 'muster_health{job="muster",instance="10.1.0.1:4848",node="m1",verdict="degraded"}', values: "0x9 1x20"}
      - {series: 'muster_health{job="muster",instance="10.1.0.2:4848",node="m2",verdict="degraded"}', values: "0x9 1x20"}
      - {series: 'muster_check{node="m1",check="nodes",state="failing"}', values: "_x10 1x20"}
      - {series: 'muster_check{node="m2",check="nodes",state="failing"}', values: "_x10 1x20"}
      - {series: 'muster_check{node="m1",check="application",state="unknown"}', values: "_x10 1x20"}
      - {series: 'muster_check{node="m1",check="disks",state="passing"}', values: "1x30"}
    alert_rule_test:
      - {eval_time: 10m, alertname: MusterSiteDegraded}
      - eval_time: 11m
        alertname: MusterSiteDegraded
        exp_alerts:
          - exp_labels: {severity: critical, job: muster}
            exp_annotations:
              summary: The site is degraded.
              description: "Run `muster why`. Failed checks: application nodes"
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

  - name: a receiver of many sites keeps them apart
    interval: 1m
    input_series:
      - {series: 'muster_health{site="a",verdict="degraded"}', values: "1x10"}
      - {series: 'muster_check{site="a",check="backup",state="failing"}', values: "1x10"}
      - {series: 'muster_health{site="b",verdict="degraded"}', values: "0x10"}
      - {series: 'muster_check{site="b",check="nodes",state="failing"}', values: "_x9 1x1"}
    alert_rule_test:
      - eval_time: 10m
        alertname: MusterSiteDegraded
        exp_alerts:
          - exp_labels: {severity: critical, site: a}
            exp_annotations:
              summary: The site is degraded.
              description: "Run `muster --site a why`. Failed checks: backup"
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

  - name: a healthy site is quiet while it rolls out an image
    interval: 1m
    input_series:
      - {series: 'up{job="muster",instance="10.1.0.1:4848"}', values: "1x10 0x5 1x60"}
      - {series: 'muster_ready{job="muster",instance="10.1.0.1:4848"}', values: "1x10 _x5 0x5 1x60"}
      - {series: 'muster_image_good{job="muster",instance="10.1.0.1:4848"}', values: "1x10 _x5 0x10 1x60"}
      - {series: 'muster_health{job="muster",instance="10.1.0.1:4848",verdict="degraded"}', values: "0x10 _x5 1x1 0x60"}
      - {series: 'process_start_time_seconds{job="muster",instance="10.1.0.1:4848"}', values: "0x10 _x5 950x60"}
      - {series: 'muster_health{job="muster",instance="10.1.0.2:4848",verdict="updating"}', values: "0x10 1x30"}
      - {series: 'muster_rollout{job="muster",instance="10.1.0.1:4848",state="masters"}', values: "1x70"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.1:4848",type="HealthCheckPending",reason="ImageOnTrial",severity="pending"}', values: "_x15 1x10"}
    alert_rule_test:
      - {eval_time: 17m, alertname: MusterSiteDegraded}
      - {eval_time: 30m, alertname: MusterSiteDegraded}
      - {eval_time: 30m, alertname: MusterImageOnTrial}
      - {eval_time: 30m, alertname: MusterRolloutHalted}
      - {eval_time: 30m, alertname: MusterSiteConflict}
      - {eval_time: 30m, alertname: MusterNoMetrics}

  - name: a failed application that two nodes report is one alert, which names the pod
    interval: 1m
    input_series:
      - {series: 'muster_application_failed{job="muster",instance="10.1.0.1:4848",version="v9",reason="Pod web-1 restarted."}', values: "1x10"}
      - {series: 'muster_application_failed{job="muster",instance="10.1.0.2:4848",version="v9",reason="Pod web-1 restarted."}', values: "1x10"}
    alert_rule_test:
      - eval_time: 5m
        alertname: MusterApplicationFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: muster, version: v9, reason: Pod web-1 restarted.}
            exp_annotations:
              summary: Application v9 failed its health check (ApplicationDegraded).
              description: Pod web-1 restarted. Run `muster rollout status` to see whether the site has rolled back.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#applicationdegraded

  - name: a site conflict that two nodes report is one alert
    interval: 1m
    input_series:
      - {series: 'muster_condition{job="muster",instance="10.1.0.1:4848",type="SiteConflict",reason="SiteConflict",severity="error"}', values: "1x60"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.2:4848",type="SiteConflict",reason="SiteConflictBlocksJoin",severity="error"}', values: "1x60"}
    alert_rule_test:
      - eval_time: 30m
        alertname: MusterSiteConflict
        exp_alerts:
          - exp_labels: {severity: critical, job: muster, type: SiteConflict}
            exp_annotations:
              summary: Two sites have the same token (SiteConflict).
              description: The cluster is split (split brain), and new machines join neither site. Choose the site to keep, and run `muster site merge` on a master of the other.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#siteconflict

  - name: no node is scraped
    interval: 1m
    alert_rule_test:
      - eval_time: 30m
        alertname: MusterNoMetrics
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: Prometheus is not scraping any Muster node.
              description: No other Muster alert can fire. Check the Prometheus targets of the job muster.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/monitoring.md
