# Scrape configuration, alerts and dashboard for kube-prometheus-stack, or another Prometheus Operator setup with
# Grafana's dashboard sidecar: kubectl apply -n monitoring -f kubernetes.yaml
# The `release` labels must match the stack's Helm release name. See docs/guides/monitoring.md.
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata:
  name: muster
  labels: {release: kube-prometheus-stack}
spec:
  kubernetesSDConfigs:
    - role: Node
  relabelings:
    # Replace the kubelet's port with Muster's metrics port.
    - sourceLabels: [__address__]
      regex: (.+):\d+
      replacement: $1:4848
      targetLabel: __address__
    - sourceLabels: [__meta_kubernetes_node_name]
      targetLabel: node
    - targetLabel: job
      replacement: muster
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: muster
  labels: {release: kube-prometheus-stack}
spec:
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
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-dashboard
  labels: {grafana_dashboard: "1"}
data:
  muster.json: |
    {"uid":"muster","title":"Muster","tags":["muster"],"schemaVersion":39,"version":1,"editable":true,"refresh":"30s","timezone":"browser","time":{"from":"now-6h","to":"now"},"templating":{"list":[{"name":"datasource","type":"datasource","query":"prometheus","label":"Data source"}]},"panels":[{"id":1,"type":"stat","title":"Site","gridPos":{"x":0,"y":0,"w":4,"h":4},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"max(2 * muster_health{verdict=\"degraded\"} or muster_health{verdict=\"updating\"})","instant":true}],"fieldConfig":{"defaults":{"mappings":[{"type":"value","options":{"0":{"text":"healthy"},"1":{"text":"updating"},"2":{"text":"degraded"}}}],"thresholds":{"mode":"absolute","steps":[{"color":"text","value":null},{"color":"green","value":0},{"color":"blue","value":1},{"color":"red","value":2}]}},"overrides":[]},"description":"The worst verdict that any node reports, as in `muster why`."},{"id":2,"type":"stat","title":"Ready nodes","gridPos":{"x":4,"y":0,"w":4,"h":4},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"sum(muster_ready)","instant":true}],"fieldConfig":{"defaults":{"thresholds":{"mode":"absolute","steps":[{"color":"red","value":null},{"color":"green","value":1}]}},"overrides":[]}},{"id":3,"type":"stat","title":"Unreachable nodes","gridPos":{"x":8,"y":0,"w":4,"h":4},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"count(up{job=\"muster\"} == 0) or vector(0)","instant":true}],"fieldConfig":{"defaults":{"thresholds":{"mode":"absolute","steps":[{"color":"green","value":null},{"color":"red","value":1}]}},"overrides":[]}},{"id":4,"type":"stat","title":"Rollout","gridPos":{"x":12,"y":0,"w":4,"h":4},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"max by (state) (muster_rollout)","legendFormat":"{{state}}","instant":true}],"fieldConfig":{"defaults":{},"overrides":[]},"options":{"textMode":"name","reduceOptions":{"calcs":["lastNotNull"]}}},{"id":5,"type":"stat","title":"Coordinator","gridPos":{"x":16,"y":0,"w":4,"h":4},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"muster_coordinator == 1","legendFormat":"{{node}}","instant":true}],"fieldConfig":{"defaults":{},"overrides":[]},"options":{"textMode":"name","reduceOptions":{"calcs":["lastNotNull"]}}},{"id":6,"type":"stat","title":"Other sites with this token","gridPos":{"x":20,"y":0,"w":4,"h":4},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"max(muster_condition{type=\"SiteConflict\"}) or vector(0)","instant":true}],"fieldConfig":{"defaults":{"thresholds":{"mode":"absolute","steps":[{"color":"green","value":null},{"color":"red","value":1}]}},"overrides":[]}},{"id":14,"type":"table","title":"Checks that do not pass","gridPos":{"x":0,"y":4,"w":24,"h":6},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"max by (check, state) (muster_check{state!~\"passing|n/a\"})","instant":true,"format":"table"}],"transformations":[{"id":"organize","options":{"excludeByName":{"Time":true,"Value":true}}}]},{"id":7,"type":"table","title":"Nodes","gridPos":{"x":0,"y":10,"w":24,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"max by (node, phase) (muster_phase)","format":"table","instant":true},{"refId":"B","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"max by (node, slot, version) (muster_image_info)","format":"table","instant":true},{"refId":"C","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"sum by (node) (muster_blocking_conditions)","format":"table","instant":true}],"fieldConfig":{"defaults":{},"overrides":[]},"description":"Run `muster why` on a node to see its conditions.","transformations":[{"id":"joinByField","options":{"byField":"node","mode":"outer"}},{"id":"organize","options":{"excludeByName":{"Time 1":true,"Time 2":true,"Time 3":true,"Time":true,"Value #A":true,"Value #B":true},"renameByName":{"node":"Node","phase":"Phase","slot":"Slot","version":"Image","Value #C":"Errors and pending conditions"}}}]},{"id":8,"type":"state-timeline","title":"Ready","gridPos":{"x":0,"y":18,"w":12,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"muster_ready","legendFormat":"{{node}}"}],"fieldConfig":{"defaults":{"mappings":[{"type":"value","options":{"0":{"text":"no"},"1":{"text":"yes"}}}],"thresholds":{"mode":"absolute","steps":[{"color":"red","value":null},{"color":"green","value":1}]}},"overrides":[]}},{"id":9,"type":"timeseries","title":"Mesh traffic","gridPos":{"x":12,"y":18,"w":12,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"sum by (node) (rate(muster_vpn_received_bytes_total[$__rate_interval]))","legendFormat":"{{node}}"}],"fieldConfig":{"defaults":{"unit":"Bps"},"overrides":[]},"description":"Bytes per second that each node receives over WireGuard."},{"id":10,"type":"timeseries","title":"Relayed or missing paths","gridPos":{"x":0,"y":26,"w":12,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"sum by (node, path) (muster_vpn_path{path!~\"direct|idle\"})","legendFormat":"{{node}}: {{path}}"}],"fieldConfig":{"defaults":{},"overrides":[]},"description":"Peers without a direct WireGuard path. See docs/guides/networking.md."},{"id":11,"type":"timeseries","title":"Refused connections","gridPos":{"x":12,"y":26,"w":12,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"sum by (node, reason) (rate(muster_refused_connections_total[$__rate_interval]))","legendFormat":"{{node}}: {{reason}}"}],"fieldConfig":{"defaults":{"unit":"cps"},"overrides":[]},"description":"Mesh connections that each node refused, by reason."},{"id":12,"type":"timeseries","title":"Agent memory","gridPos":{"x":0,"y":34,"w":12,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"process_resident_memory_bytes{job=\"muster\"}","legendFormat":"{{node}}"}],"fieldConfig":{"defaults":{"unit":"bytes"},"overrides":[]}},{"id":13,"type":"timeseries","title":"Agent CPU","gridPos":{"x":12,"y":34,"w":12,"h":8},"datasource":{"type":"prometheus","uid":"${datasource}"},"targets":[{"refId":"A","datasource":{"type":"prometheus","uid":"${datasource}"},"expr":"rate(process_cpu_seconds_total{job=\"muster\"}[$__rate_interval])","legendFormat":"{{node}}"}],"fieldConfig":{"defaults":{"unit":"percentunit"},"overrides":[]}}]}
