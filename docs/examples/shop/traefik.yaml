# Two replicas of K3s's Traefik, which fail over as fast as a Service. See docs/guides/operations.md.
apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata: {name: traefik, namespace: kube-system}
spec:
  failurePolicy: retry # by default, K3s uninstalls Traefik after a failed upgrade
  valuesContent: |
    nodeSelector: {node-role.kubernetes.io/control-plane: "true"}
    deployment: {replicas: 2}
    topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: kubernetes.io/hostname
      whenUnsatisfiable: DoNotSchedule
      labelSelector: {matchLabels: {app.kubernetes.io/name: traefik}}
      matchLabelKeys: [pod-template-hash]
    providers:
      kubernetesIngress: {nativeLBByDefault: true}
      kubernetesCRD: {nativeLBByDefault: true}
