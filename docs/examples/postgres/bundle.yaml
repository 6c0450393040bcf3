# PostgreSQL that survives the loss of a machine. See docs/guides/storage.md.
version: v1
platforms: [linux/amd64]
charts:
  - name: cloudnative-pg
    namespace: cnpg-system
    chart: cloudnative-pg
    repo: https://cloudnative-pg.github.io/charts
    version: 0.29.0
    values: operator.yaml
  - name: db
    namespace: shop
    chart: ./db
  # Add your application here. The Secret db-app in its namespace has the address and the password.
