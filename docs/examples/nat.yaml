#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  bootstrap: [relay.example:4847]     # a mesh relay or node that is reachable on UDP and TCP port 4847
  disable_dht: true                   # use only that address, not the public DHT
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
