backup:
  image: registry.example/restic:1
  schedule: "17 * * * *"
  # The retention policy, as arguments of `restic forget`.
  keep: --keep-hourly 24 --keep-daily 14 --keep-monthly 12
  # The SQLite databases, relative to the volume and without spaces. Everything else is backed up as plain files.
  databases: [till.db]
  # What an empty volume starts with: latest, a snapshot's ID, or none.
  restore: latest
  # Each site sets RESTIC_REPOSITORY, RESTIC_PASSWORD and the storage's credentials, such as AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY. HEARTBEAT_URL, if set, is called after each successful backup.
  env: {}
