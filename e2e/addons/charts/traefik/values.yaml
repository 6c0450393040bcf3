# These have the same meaning as in Traefik's chart. Other values are ignored.
deployment: {replicas: 1}
additionalArguments: []
providers:
  kubernetesCRD: {nativeLBByDefault: false}
  kubernetesIngress: {nativeLBByDefault: false}
affinity: {}
nodeSelector: {}
priorityClassName: ""
tolerations: []
topologySpreadConstraints: []
