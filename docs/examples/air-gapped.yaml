#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  disable_dht: true                   # do not look for peers on the Internet
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# Install only OS images that this key has signed.
cosign-key: |
  -----BEGIN PUBLIC KEY-----
  REPLACE_WITH_COSIGN_KEY
  -----END PUBLIC KEY-----

# This file applies to both container images and OS images.
write_files:
  - path: /etc/rancher/k3s/registries.yaml
    permissions: "0600"
    content: |
      mirrors:
        docker.io:
          endpoint: ["https://registry.example:5000"]
      configs:
        "registry.example:5000":
          auth: {username: site, password: "your registry password"}

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
