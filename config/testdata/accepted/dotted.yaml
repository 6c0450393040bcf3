#node-config
p2p.network_token: b3RwOgogIGRodDoKICAgIGludGVydmFsOiA5MDAw
p2p.auto.ha.master_nodes: 4
p2p:
  vpn.use: false
  replace_after: 30m
  bootstrap:
    - /ip4/192.0.2.1/udp/4001/quic-v1
upgrade:
  system:
    source: oci:quay.io/kairos/ubuntu:24.04
  excluded-paths: [/var/log]
  tries: 3
  health_deadline: 15m
sysctl:
  net.ipv4.ip_forward: 1
