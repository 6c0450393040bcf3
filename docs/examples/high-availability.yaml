#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  minimum_nodes: 3                    # more than half of your machines, to prevent split-brain
  masters: 3
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

kubevip:
  eip: 192.168.1.100                  # an unused address on the masters' LAN, outside the DHCP pool

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
