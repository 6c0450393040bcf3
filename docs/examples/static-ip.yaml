#cloud-config
p2p:
  network_token: REPLACE_WITH_TOKEN   # muster token generate
  lan: 192.168.1.0/24                 # with several NICs, use the one in this network
  users:                              # muster login prints the key of a computer
    - {name: anna, role: admin, key: REPLACE_WITH_ADMIN_KEY}

# Every machine gets all files, and uses the one that matches its MAC address.
# A number below 80 overrides the image's DHCP default.
stages:
  initramfs:
    - files:
        - path: /etc/systemd/network/10-kiosk-1.network
          permissions: 0644
          content: |
            [Match]
            MACAddress=52:54:00:4d:55:01
            [Network]
            Address=192.168.1.41/24
            Gateway=192.168.1.1
            DNS=192.168.1.1
        - path: /etc/systemd/network/10-kiosk-2.network
          permissions: 0644
          content: |
            [Match]
            MACAddress=52:54:00:4d:55:02
            [Network]
            Address=192.168.1.42/24
            Gateway=192.168.1.1
            DNS=192.168.1.1

# There is no default user. Members of the admin group can use sudo.
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys: ["REPLACE_WITH_SSH_KEY"]
