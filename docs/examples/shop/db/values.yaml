# One for each machine. A site overrides this in applications.values.db.
instances: 3
# Without a replica, "required" stops writes. "preferred" continues with one copy, so a failure of the primary before
# the replica has caught up loses acknowledged writes. The default is "preferred" only for two instances.
dataDurability: ""
image: ghcr.io/cloudnative-pg/postgresql:15.18-minimal-bookworm
resources: {requests: {cpu: 500m, memory: 512Mi}}
