#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  minimum_nodes: 1                    # do not wait for a second machine
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
