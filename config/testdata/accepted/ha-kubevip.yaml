#cloud-config
# Kairos: p2p HA with KubeVIP and without VPN.
install:
  auto: true
  device: "auto"
  reboot: true

kubevip:
  eip: "192.168.1.110"
  interface: eth0
  enableARP: true

p2p:
  network_token: "b3RwOgogIGRodDoKICAgIGludGVydmFsOiA5MDAw"
  disable_dht: true
  loglevel: debug
  vpn:
    create: false
    use: false
  auto:
    enable: true
    ha:
      enable: true
      master_nodes: 2

k3s:
  enabled: true
  embedded_registry: true
  replace_args: true
  args:
    - --disable=traefik,servicelb
    - --tls-san 192.168.1.110
    - --cluster-cidr=10.42.0.0/16
  env:
    K3S_SELINUX: false
    NO_PROXY: 10.0.0.0/8

k3s-agent:
  args: [--node-label=edge=true]
