# Alerts for a Muster site. docs/reference/conditions.md explains the condition types that they name.
# Select conditions only by type and severity, because reasons can change in any release.
# After a change, run `go test ./deploy/monitoring -update` to regenerate kubernetes.yaml and docs/reference/metrics.md.
groups:
  - name: muster
    rules:
      # A site that is updating raises no alert, nor does a node that is back within a minute. An agent that has just
      # started has no results yet. A fault that returns within two minutes continues the same alert.
      - alert: MusterSiteDegraded
        expr: >-
          max without (instance, node, verdict) (muster_health{verdict="degraded"}
          unless ignoring (verdict) time() - process_start_time_seconds < 90) == 1
        for: 1m
        keep_firing_for: 2m
        labels:
          severity: critical
        annotations:
          summary: The site is degraded.
          description: >-
            Run `muster {{ with $labels.site }}--site {{ . }} {{ end }}why`. Failed checks:
            {{- range query (printf "max by (check) (muster_check{site=%q,state=~'failing|unknown'})" $labels.site) | sortByLabel "check" }}
            {{ .Labels.check }}{{ end }}
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/guides/troubleshooting.md

      - alert: MusterSiteConflict
        expr: max without (instance, node, reason, severity) (muster_condition{type="SiteConflict"}) > 0
        labels:
          severity: critical
        annotations:
          summary: Two sites have the same token (SiteConflict).
          description: The cluster is split (split brain), and new machines join neither site. Choose the site to keep, and run `muster site merge` on a master of the other.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#siteconflict

      - alert: MusterRolloutHalted
        expr: max without (instance, node) (muster_rollout{state="halted"}) == 1
        labels:
          severity: warning
        annotations:
          summary: The rollout has halted (RolloutHalted).
          description: A node or the application rolled back, or a node did not return after its reboot. Run `muster rollout status` on a master.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#rollouthalted

      - alert: MusterApplicationFailed
        expr: max without (instance, node) (muster_application_failed) == 1
        labels:
          severity: warning
        annotations:
          summary: "Application {{ $labels.version }} failed its health check (ApplicationDegraded)."
          description: "{{ $labels.reason }} Run `muster rollout status` to see whether the site has rolled back."
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#applicationdegraded

      - alert: MusterCertificateExpiring
        expr: max without (instance, node, reason, severity) (muster_condition{type="CertificateExpiring"}) > 0
        labels:
          severity: warning
        annotations:
          summary: A certificate expires soon (CertificateExpiring).
          description: Run `muster why` to see which.
          runbook_url: https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md#certificateexpiring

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
