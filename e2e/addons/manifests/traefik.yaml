# As K3s's manifests/traefik.yaml, with the failure policy of k3s#14442. The charts are those in ../charts.
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: traefik-crd, namespace: kube-system}
spec:
  chart: https://%{KUBERNETES_API}%/static/charts/traefik-crd-1.0.0.tgz
  failurePolicy: retry
  forceConflicts: true
---
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: traefik, namespace: kube-system}
spec:
  chart: https://%{KUBERNETES_API}%/static/charts/traefik-1.0.0.tgz
  failurePolicy: retry
  forceConflicts: true
  valuesContent: |
    priorityClassName: system-cluster-critical
    tolerations:
    - {key: CriticalAddonsOnly, operator: Exists}
    - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
