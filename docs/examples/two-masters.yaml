#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  witness: REPLACE_WITH_WITNESS       # printed by muster relay add, for a third machine
  masters: 2
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
