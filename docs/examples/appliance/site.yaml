#cloud-config
# What every customer's site has in common. Each customer's copy also gets a token and an admin.
p2p:
  masters: 3
  minimum_nodes: 3
k3s:
  enabled: true
upgrade:
  follow: registry.example/appliance:stable
cosign-key: |
