# The charts of K3s's manifests/traefik.yaml. Without its add-ons, the fake only records their releases.
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: traefik-crd, namespace: kube-system}
spec: {chart: "https://%{KUBERNETES_API}%/static/charts/traefik-crd.tgz"}
---
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: traefik, namespace: kube-system}
spec: {chart: "https://%{KUBERNETES_API}%/static/charts/traefik.tgz"}
