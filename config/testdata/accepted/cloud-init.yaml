# site.yaml
#cloud-config
hostname: metal-{{ trunc 4 .MachineID }}
users:
  - name: kairos
    passwd: kairos
    groups: [admin]
    ssh_authorized_keys:
      - github:somebody
ssh_authorized_keys:
  - ssh-ed25519 AAAA ops
write_files:
  - path: /etc/motd
    permissions: 0644
    content: hello
runcmd:
  - date
p2p:
  network_token: b3RwOgogIGRodDoKICAgIGludGVydmFsOiA5MDAw
  network_id: ""
  auto:
    enabled: true
    ha:
      enabled: true
      master_nodes: 2
  loglevel: trace
kubevip:
  enabled: false
  eip: ""
  manifest_url: ""
