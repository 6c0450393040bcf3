# A shop for one, two or three machines. See docs/guides/storage.md and docs/guides/backup.md.
version: v1
platforms: [linux/amd64]
charts:
  # The first `muster bundle pack` pins the latest chart in bundle.lock. Failover needs its operator to be 1.30.1 or
  # later. Do not override the image: the chart's CRDs and permissions fit only its own version.
  - name: cloudnative-pg
    namespace: cnpg-system
    chart: cloudnative-pg
    repo: https://cloudnative-pg.github.io/charts
    values: operator.yaml
  - {name: db, namespace: shop, chart: ./db}
  - {name: ingress, namespace: kube-system, manifests: traefik.yaml}
  - {name: till, namespace: shop, chart: ./till, placeholder_values: placeholders.yaml}
images:
  - {name: registry.example/till:1, from: "ocifile:till.tar"} # built from Containerfile
