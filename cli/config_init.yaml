#cloud-config
# Configuration of a Muster site. Give the same file to every machine.
# Check it with `muster config validate FILE`. `muster config schema` lists all keys.

p2p:
  # The site's shared secret. It lets a machine ask to join.
  network_token: @TOKEN@

  # By default, machines on the site's LAN join without a person. If you do not
  # trust that LAN, make them wait for `muster node approve`.
  # join: approval

  # How many machines must discover each other before the site is created.
  # More can join at any time.
  minimum_nodes: 3

  # Control plane nodes: 1, 2, 3 or 5. Three tolerate the loss of one.
  masters: 3

k3s:
  enabled: true
  # Refuse privileged pods, host ports and host paths outside kube-system. A Namespace
  # opts out with the label pod-security.kubernetes.io/enforce: privileged.
  pod_security: baseline
  # Extra flags for `k3s server`.
  # args: [--disable=traefik]

# A virtual IP for the Kubernetes API: an unused address on the site's LAN.
# kubevip:
#   eip: 192.168.1.200

# Without a user, you cannot log in to the nodes. Uncomment this and add your SSH public key.
# users:
#   - name: ops
#     groups: [admin]
#     ssh_authorized_keys:
#       - ssh-ed25519 AAAA... ops@laptop
