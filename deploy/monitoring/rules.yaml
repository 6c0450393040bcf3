# Alerts for a Muster site. docs/reference/conditions.md explains the condition types that they name.
# Select conditions only by type and severity, because reasons can change in any release.
# After a change, run `go test ./deploy/monitoring -update` to regenerate kubernetes.yaml and docs/reference/metrics.md.
groups:
  - name: muster
    rules:
      # A disconnected node reports QuorumLost, too. The site has lost quorum only if no node has it.
      - alert: MusterQuorumLost
        expr: max without (instance, node) (muster_ledger_quorum) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The site has lost quorum (QuorumLost).
          description: Pods keep running, but a virtual IP is released, no node can join, no master is replaced and no image is rolled out. The Kubernetes API is usually unavailable, too.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#quorumlost

      - alert: MusterNodeDown
        expr: up{job="muster"} == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance }} is unreachable (NodeUnreachable)."
          description: The node is powered off or disconnected. If it is a master, a worker may be promoted to replace it.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#nodeunreachable

      - alert: MusterNodeBlocked
        expr: muster_phase{phase="blocked"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.node $labels.instance }} cannot continue without intervention."
          description: &conditions >-
            Run `muster why` on the node. Its conditions:
            {{- range query (printf "muster_condition{instance=%q,severity!='warning'}" $labels.instance) | sortByLabel "type" }}
            {{ .Labels.type }}/{{ .Labels.reason }}{{ end }}
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

      - alert: MusterNodeNotReady
        expr: muster_ready == 0 unless on (instance) muster_phase{phase="blocked"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ or $labels.node $labels.instance }} is not healthy in its role."
          description: *conditions
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#kubernetesnotready

      - alert: MusterSiteConflict
        expr: max without (instance, node, reason, severity) (muster_condition{type="SiteConflict"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Two sites have the same token (SiteConflict).
          description: The cluster is split (split brain), and new machines join neither site. Choose the site to keep, and run `muster site merge` on a master of the other.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#siteconflict

      - alert: MusterRolloutHalted
        expr: max without (instance, node) (muster_rollout{state="halted"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The rollout has halted (RolloutHalted).
          description: A node or the application rolled back, or a node did not return after its reboot. Run `muster rollout status` on a master.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#rollouthalted

      - alert: MusterApplicationFailed
        expr: max without (instance, node) (muster_application_failed) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Application {{ $labels.version }} failed its health check (ApplicationDegraded)."
          description: "{{ $labels.reason }} Run `muster rollout status` to see whether the site has rolled back."
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#applicationdegraded

      # Muster reports it only after two minutes, so the alert does not wait.
      - alert: MusterApplicationUnhealthy
        expr: max without (instance, node) (muster_application_unhealthy) == 1
        labels:
          severity: critical
        annotations:
          summary: "Application {{ $labels.version }} is not healthy (ApplicationDegraded)."
          description: "{{ $labels.reason }} It has passed its trial, so it is not rolled back."
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#applicationdegraded

      - alert: MusterSiteDegraded
        expr: max without (instance, node) (muster_degraded) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The site lacks its application, a member or its redundancy.
          description: Run `muster why` on a master.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

      - alert: MusterImageOnTrial
        expr: muster_image_good == 0
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "The image of {{ or $labels.node $labels.instance }} has not passed its health check for an hour (HealthCheckPending)."
          description: Each boot is an attempt. After two attempts the node rolls back to the previous image.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#healthcheckpending

      - alert: MusterNoMetrics
        expr: absent(muster_ready)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Prometheus is not scraping any Muster node.
          description: No other Muster alert can fire. Check the Prometheus targets of the job muster.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/monitoring.md
