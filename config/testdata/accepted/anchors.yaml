#kairos-config
common: &common
  args: [--disable=traefik]
  replace_env: true
k3s:
  <<: *common
  replace_env: false
  binary: /usr/local/bin/k3s
  url: https://example.com/k3s
  sha256: "ABCDEF0123456789abcdef0123456789abcdef0123456789abcdef0123456789"
k3s-agent:
  <<: *common
p2p:
k0s:
  enabled: false
