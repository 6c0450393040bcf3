# Only for `muster bundle pack`. Each site sets its own.
paymentKey: placeholder
tls: {certificate: placeholder, key: placeholder}
backup:
  env: {RESTIC_REPOSITORY: placeholder, RESTIC_PASSWORD: placeholder}
