{{- $instances := int .Values.instances -}}
{{- $durability := .Values.dataDurability | default (ternary "preferred" "required" (eq $instances 2)) -}}
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: {{ .Release.Name }}
spec:
  instances: {{ $instances }}
  imageName: {{ .Values.image }}
  # Local volumes neither enforce nor change their size, and a refused change would stop the operator.
  storage: {storageClass: local-path, size: 10Gi, resizeInUseVolumes: false}
  resources: {{ toJson .Values.resources }}
  # A local volume never moves, so two instances must not start on one machine.
  affinity: {podAntiAffinityType: required, topologyKey: kubernetes.io/hostname}
  postgresql:
    {{- if gt $instances 1 }}
    synchronous:
      # A commit is on two machines before it is acknowledged.
      method: any
      number: 1
      dataDurability: {{ $durability }}
      # Promote only if the ready replicas must include one that acknowledged the last commit.
      failoverQuorum: true
    {{- end }}
    parameters:
      # Commits wait until a replica has connected to the new primary.
      wal_retrieve_retry_interval: 1s
      # A lost replica must not fill the disk. One that misses more than this must be rebuilt.
      max_slot_wal_keep_size: 2GB
      # Nothing archives WAL. The operator's default starts a new 16 MiB file every five minutes, and would reach that
      # limit in eleven hours.
      archive_timeout: "0"
  {{- if gt $instances 1 }}
  # A replica waits this long before it takes over. It is synchronous replication that keeps the old primary from
  # acknowledging commits, so the default of 15 seconds would only prolong the outage.
  primaryLease: {leaseDurationSeconds: 4, renewDeadlineSeconds: 3, retryPeriodSeconds: 1}
  {{- else }}
  # No replica can take over, and each renewal wears the disk.
  primaryLease: {leaseDurationSeconds: 30, renewDeadlineSeconds: 20, retryPeriodSeconds: 10}
  {{- end }}
  # Connection pools never disconnect, so do not wait three minutes for them at each shutdown.
  smartShutdownTimeout: 0
  # Leave the API server of a lost machine after 5 seconds, instead of 45.
  env:
    - {name: HTTP2_READ_IDLE_TIMEOUT_SECONDS, value: "2"}
    - {name: HTTP2_PING_TIMEOUT_SECONDS, value: "3"}
