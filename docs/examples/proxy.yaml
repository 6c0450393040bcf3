#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  disable_dht: true                   # the mesh does not use the proxy
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# Trusted by Muster, K3s and containerd.
ca_certs:
  trusted:
    - |
      -----BEGIN CERTIFICATE-----
      REPLACE_WITH_CA_CERTIFICATE
      -----END CERTIFICATE-----

# Muster adds the mesh, pod and service ranges to NO_PROXY.
k3s:                                  # masters
  env:
    HTTPS_PROXY: http://proxy.example:3128
    NO_PROXY: localhost,.corp.example
k3s-agent:                            # workers
  env:
    HTTPS_PROXY: http://proxy.example:3128
    NO_PROXY: localhost,.corp.example

# The Muster agent reads the proxy from its own environment.
stages:
  initramfs:
    - files:
        - path: /etc/systemd/system/muster.service.d/proxy.conf
          permissions: 0644
          content: |
            [Service]
            Environment=HTTPS_PROXY=http://proxy.example:3128 NO_PROXY=localhost,.corp.example

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
