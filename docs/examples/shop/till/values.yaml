image: registry.example/till:1
replicas: 2

# Each site sets these. The certificate and its key are in PEM format.
paymentKey: ""
host: till.example
tls: {certificate: "", key: ""}

backup:
  # Each site sets RESTIC_REPOSITORY, RESTIC_PASSWORD and the store's credentials, such as AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY.
  env: {}
  # Until this date, such as "2027-01-31", the shop starts empty if its repository has no backup.
  newUntil: ""
  # The ID of a backup that replaces the database, once.
  restore: ""
  schedule: "17 * * * *"
  # The site is degraded if the last successful backup is older.
  maxAge: 3h
  # The retention policy, as arguments of `restic forget`.
  keep: --keep-last 48 --keep-daily 14 --keep-monthly 12
