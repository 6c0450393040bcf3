# Each vmagent scrapes only its own node, so the loss of a node affects no other node's samples.
global:
  scrape_interval: "%{INTERVAL}"
  external_labels: {site: "%{SITE}", node: "%{NODE_NAME}"}
scrape_configs:
  - job_name: muster
    static_configs: [{targets: ["%{NODE_IP}:4848"]}]
    # All sites use the same mesh addresses.
    relabel_configs: [{target_label: instance, replacement: "%{SITE}/%{NODE_NAME}"}]

  - job_name: vmagent
    static_configs: [{targets: ["127.0.0.1:8429"]}]
    metric_relabel_configs:
      - action: keep
        source_labels: [__name__]
        regex: vmagent_remotewrite_(pending_data_bytes|packets_dropped_total)|vm_persistentqueue_bytes_dropped_total

  # Pods with the annotation prometheus.io/port, and optionally prometheus.io/path.
  - job_name: pods
    kubernetes_sd_configs:
      - role: pod
        selectors: [{role: pod, field: "spec.nodeName=%{NODE_NAME},status.phase=Running"}]
    relabel_configs:
      - {action: keep, source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_port], regex: \d+}
      - source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port]
        separator: ":"
        target_label: __address__
      - source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_path]
        regex: (.+)
        target_label: __metrics_path__
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
