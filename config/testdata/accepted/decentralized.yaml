#cloud-config

# Kairos: tests/assets for provider-decentralized-k8s, by its documentation.
hostname: "kairos-{{ trunc 4 .MachineID }}"

stages:
  initramfs:
    - name: "Set user and password"
      users:
        kairos:
          passwd: "kairos"
          groups: ["admin"]
    - name: "Set hostname"
      hostname: kairos-{{ trunc 4 .Random }}
  boot:
    - if: '[ -f "/run/cos/recovery_mode" ]'
      commands:
        - echo recovery

users:
  - name: kairos
    passwd: kairos
    groups: [admin]
    ssh_authorized_keys:
      - github:mudler

p2p:
  network_token: "b3RwOgogIGRodDoKICAgIGludGVydmFsOiA5MDAw"
  network_id: "kairos-site"
  dns: true
  role: ""
  vpn:
    env:
      ADDRESS: "10.2.0.30/24"
      EDGEVPNDHT: "false"
      DHCP: true

k3s:
  enabled: true
