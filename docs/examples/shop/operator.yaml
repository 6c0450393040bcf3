# Values for CloudNativePG's chart.

# The operator performs the failover, so a second one waits on another machine.
replicaCount: 2
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {app.kubernetes.io/name: cloudnative-pg}}
    matchLabelKeys: [pod-template-hash]

# Leave the API server of a lost machine after 5 seconds, instead of 45.
additionalEnv:
  - {name: HTTP2_READ_IDLE_TIMEOUT_SECONDS, value: "2"}
  - {name: HTTP2_PING_TIMEOUT_SECONDS, value: "3"}

resources: {requests: {cpu: 100m, memory: 100Mi}}
