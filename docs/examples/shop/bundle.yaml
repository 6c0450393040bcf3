# A shop for one, two or three machines. See docs/examples/shop-application.md and docs/examples/shop-backups.md.
version: v1
system: ocifile:muster-os-amd64.tar # from Muster's release; machines that run it already do not reboot
platforms: [linux/amd64]
charts:
  # The first `muster bundle pack` pins the latest chart in bundle.lock. Failover needs its operator to be 1.30.1 or
  # later, and chart 0.29.0 has 1.30.0. Do not override the image: a chart fits only its own operator.
  - name: cloudnative-pg
    namespace: cnpg-system
    chart: cloudnative-pg
    repo: https://cloudnative-pg.github.io/charts
    version: ">0.29.0"
    values: operator.yaml
  - {name: db, namespace: shop, chart: ./db}
  - {name: ingress, namespace: kube-system, manifests: traefik.yaml}
  - {name: till, namespace: shop, chart: ./till, placeholder_values: placeholders.yaml}
images:
  - {name: registry.example/till:1, from: "ocifile:till.tar"} # built from Containerfile
