# promtool test rules rules_test.yaml
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - name: two of three masters lose power while a worker keeps running
    interval: 1m
    input_series:
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.1:4848",node="m1"}', values: "1x9 _x60"}
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.2:4848",node="m2"}', values: "1x9 _x60"}
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.3:4848",node="m3"}', values: "1x9 0x60"}
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.4:4848",node="w1"}', values: "1x9 0x60"}
      - {series: 'up{job="muster",instance="10.1.0.1:4848",node="m1"}', values: "1x9 0x60"}
      - {series: 'up{job="muster",instance="10.1.0.2:4848",node="m2"}', values: "1x9 0x60"}
      - {series: 'up{job="muster",instance="10.1.0.3:4848",node="m3"}', values: "1x70"}
      - {series: 'up{job="muster",instance="10.1.0.4:4848",node="w1"}', values: "1x70"}
    alert_rule_test:
      - {eval_time: 9m, alertname: MusterQuorumLost}
      - eval_time: 20m
        alertname: MusterQuorumLost
        exp_alerts:
          - exp_labels: {severity: critical, job: muster}
            exp_annotations:
              summary: The site has lost quorum (QuorumLost).
              description: Pods keep running, but a virtual IP is released, no node can join, no master is replaced and no image is rolled out. The Kubernetes API is usually unavailable, too.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#quorumlost
      - {eval_time: 20m, alertname: MusterNodeDown}
      - eval_time: 40m
        alertname: MusterNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: muster, instance: "10.1.0.1:4848", node: m1}
            exp_annotations:
              summary: m1 is unreachable (NodeUnreachable).
              description: &down The node is powered off or disconnected. If it is a master, a worker may be promoted to replace it.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#nodeunreachable
          - exp_labels: {severity: warning, job: muster, instance: "10.1.0.2:4848", node: m2}
            exp_annotations:
              summary: m2 is unreachable (NodeUnreachable).
              description: *down
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#nodeunreachable

  - name: one node is partitioned while the others keep quorum
    interval: 1m
    input_series:
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.1:4848",node="m1"}', values: "1x60"}
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.4:4848",node="w1"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 30m, alertname: MusterQuorumLost}

  - name: a blocked node raises only one alert
    interval: 1m
    input_series:
      - {series: 'muster_phase{job="muster",instance="10.1.0.4:4848",phase="blocked"}', values: "1x60"}
      - {series: 'muster_ready{job="muster",instance="10.1.0.4:4848"}', values: "0x60"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.4:4848",type="DataCorrupt",reason="LedgerCorrupt",severity="error"}', values: "1x60"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.4:4848",type="ResourcePressure",reason="DiskFull",severity="error"}', values: "1x60"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.4:4848",type="ConfigDrift",reason="PolicyDrift",severity="warning"}', values: "1x60"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.1:4848",type="DatastoreUnavailable",reason="EtcdFull",severity="error"}', values: "1x60"}
    alert_rule_test:
      - {eval_time: 30m, alertname: MusterNodeNotReady}
      - eval_time: 30m
        alertname: MusterNodeBlocked
        exp_alerts:
          - exp_labels: {severity: critical, job: muster, instance: "10.1.0.4:4848", phase: blocked}
            exp_annotations:
              summary: 10.1.0.4:4848 cannot continue without intervention.
              description: "Run `muster why` on the node. Its conditions: DataCorrupt/LedgerCorrupt ResourcePressure/DiskFull"
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

  - name: a healthy site is quiet while it rolls out an image
    interval: 1m
    input_series:
      - {series: 'up{job="muster",instance="10.1.0.1:4848"}', values: "1x10 0x5 1x60"}
      - {series: 'muster_ready{job="muster",instance="10.1.0.1:4848"}', values: "1x10 _x5 0x5 1x60"}
      - {series: 'muster_image_good{job="muster",instance="10.1.0.1:4848"}', values: "1x10 _x5 0x10 1x60"}
      - {series: 'muster_ledger_quorum{job="muster",instance="10.1.0.1:4848"}', values: "1x10 _x5 0x0 1x60"}
      - {series: 'muster_rollout{job="muster",instance="10.1.0.1:4848",state="masters"}', values: "1x70"}
      - {series: 'muster_condition{job="muster",instance="10.1.0.1:4848",type="HealthCheckPending",reason="ImageOnTrial",severity="pending"}', values: "_x15 1x10"}
    alert_rule_test:
      - {eval_time: 30m, alertname: MusterQuorumLost}
      - {eval_time: 30m, alertname: MusterNodeDown}
      - {eval_time: 30m, alertname: MusterNodeNotReady}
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

  - name: an application that stops working alerts at once, and a lasting loss of redundancy later
    interval: 1m
    input_series:
      - {series: 'muster_application_unhealthy{job="muster",instance="10.1.0.1:4848",version="v9",reason="Pod db-0 is not ready."}', values: "1x10"}
      - {series: 'muster_degraded{job="muster",instance="10.1.0.1:4848"}', values: "1x60"}
      - {series: 'muster_degraded{job="muster",instance="10.1.0.2:4848"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 1m
        alertname: MusterApplicationUnhealthy
        exp_alerts:
          - exp_labels: {severity: critical, job: muster, version: v9, reason: Pod db-0 is not ready.}
            exp_annotations:
              summary: Application v9 is not healthy (ApplicationDegraded).
              description: Pod db-0 is not ready. It has passed its trial, so it is not rolled back.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#applicationdegraded
      - {eval_time: 20m, alertname: MusterSiteDegraded}
      - eval_time: 40m
        alertname: MusterSiteDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: muster}
            exp_annotations:
              summary: The site lacks its application, a member or its redundancy.
              description: Run `muster why` on a master.
              runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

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
