# One for each machine. A site overrides this in applications.values.db.
instances: 3
image: ghcr.io/cloudnative-pg/postgresql:15.18-minimal-bookworm
# Local volumes do not enforce it.
size: 10Gi
resources: {requests: {cpu: 500m, memory: 512Mi}}
