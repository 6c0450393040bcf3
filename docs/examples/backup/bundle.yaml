# An application with SQLite and files, and its backups. See docs/guides/storage.md.
version: v1
platforms: [linux/amd64]
charts:
  - name: till
    namespace: shop
    chart: ./till
    placeholder_values: placeholders.yaml
    timeout: 1h # includes the restore on a rebuilt site
images:
  - {name: registry.example/restic:1, from: "ocifile:restic.tar"} # built from Containerfile
