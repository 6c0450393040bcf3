# Only for `muster bundle pack`. Each site sets its own.
backup:
  env: {RESTIC_REPOSITORY: placeholder, RESTIC_PASSWORD: placeholder}
