#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# The recovery key is encrypted to the SSH key below, which must be ssh-ed25519 or ssh-rsa.
# Keep that key: later changes do not re-encrypt the recovery key.
install:
  encrypted_partitions: [COS_PERSISTENT]

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
