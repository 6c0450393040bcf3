#cloud-config
hostname: box # /more/cmdline:1:80
p2p:
  network_token: redacted # /weak/10_a.yaml:3:18
  network_id: edge # /more/cmdline:1:28
  minimum_nodes: 4 # /weak/95_userdata/user.yml:2:22
  join_only: false # default
  auto:
    enable: true # default
    ha:
      enable: false # default
      master_nodes: 0 # default
  masters: 1 # default
  dynamic_roles: true # default
  join: lan # default
  replace_after: 15m # default
  failover_after: 2.5s # default
  dns: false # /strong/a.yaml:2:10
  disable_dht: false # default
  dht_enabled: true # default
  loglevel: info # default
  private_api: false # default
  vpn:
    create: true # default
    use: false # /more/cmdline:1:50
    port: 51820 # default
k3s:
  enabled: true # default
  args: # /weak/95_userdata/user.yml:3:13
    - --disable=traefik
    - --v=2
  env: # /more/cmdline:1:68
    A: "1" # /weak/10_a.yaml:7:12
    B: "2" # /weak/95_userdata/user.yml:3:50
    C: "3" # /more/cmdline:1:68
  from_site: false # default
  embedded_registry: false # default
  pod_security: privileged # default
k3s-agent:
  enabled: false # default
kubevip:
  enable: false # default
upgrade:
  health_deadline: 10m # default
  tries: 2 # default
  ring_wait: 2m # default
  drain_timeout: 2m # default
  soak: 1m # default
  max_unavailable: "1" # default
  limit_rate: "0" # default
  on_failure: halt # default
applications:
  values_omitted: false # default
# stages: set, but not shown; /more/b.yaml:3:3
# users: set, but not shown; /strong/a.yaml:6:8
