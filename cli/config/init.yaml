#cloud-config
# Configuration of the Muster site {{.Name}}. Give the same file to every machine, and keep it secret.
# Check it with `muster config validate FILE`. `muster config schema` lists all keys.
# The settings marked FINAL cannot change once the machines have booted.

p2p:
  # The site's shared secret. It lets a machine ask to join.
  network_token: {{.Token}}

  # Control plane nodes. Three tolerate the loss of one. Further machines become workers.
  masters: {{.Masters}}

  # How many machines must discover each other before the site is created.
  # More can join at any time.
  minimum_nodes: {{.Masters}}

  # Look for the other machines only on the LAN, and not through the public DHT.
  disable_dht: true

  # By default, machines on the site's LAN join without a person. If you do not
  # trust that LAN, make them wait for `muster node approve`.
  {{if eq .Join "lan"}}# {{end}}join: approval

  # Close the Kubernetes API to the LAN. kubectl still works after `muster login`.
  # private_api: true

  # Who can use muster and kubectl. `muster login` prints a computer's key.
  users:
    - {name: "{{.Admin}}", role: admin, key: {{.AdminKey}}}

  # FINAL: the range of the nodes' WireGuard addresses.
  # vpn: {range: 10.187.0.0/16}

k3s:
  enabled: true
  # Refuse privileged pods, host ports and host paths outside kube-system. A Namespace
  # opts out with the label pod-security.kubernetes.io/enforce: privileged.
  pod_security: baseline
  # Extra flags for `k3s server`. These are FINAL:
  # args:
  #   - --flannel-backend=none         # to install another CNI, such as Cilium
  #   - --disable-network-policy       # if that CNI enforces NetworkPolicies
  #   - --cluster-cidr=10.42.0.0/16    # the pods' range, which your network must not use
  #   - --service-cidr=10.43.0.0/16    # the Services' range, likewise
  #   - --disable=servicelb            # to remove ServiceLB; MetalLB also runs beside it
  #   - --secrets-encryption           # to encrypt Secrets in the datastore

# FINAL: disk encryption, which needs a TPM.
# install: {encrypted_partitions: [COS_PERSISTENT]}

# A virtual IP for the Kubernetes API: an unused address on the site's LAN.
{{if .VIP}}kubevip: {eip: "{{.VIP}}"}{{else}}# kubevip: {eip: 192.168.1.200}{{end}}

# Names, roles, labels and taints of particular machines. The others are muster-1, muster-2 and so on.
# nodes: {nuc1: {mac: "52:54:00:12:34:56", role: master}}

# Format an empty second disk once, and mount it.
# data_disk: {path: /var/lib/longhorn}

# Install each of Muster's releases for this minor version of Kubernetes. Once the site runs, uncomment
# these lines, and replace JSON with the output of `cosign trusted-root create --with-default-services`.
# upgrade: {follow: "ghcr.io/muster-edge/os:{{.Channel}}"}
# cosign-key: |
#   certificate-identity-regexp: ^https://github\.com/muster-edge/muster/\.github/workflows/ci\.yml@refs/tags/v[^/]+$
#   certificate-oidc-issuer: https://token.actions.githubusercontent.com
#   trusted-root: 'JSON'

# An SSH login with sudo. It is the way in if the admin's key above is lost.
{{- if .SSHKey}}
users:
  - name: ops
    groups: [admin]
    ssh_authorized_keys:
      - {{.SSHKey}}
{{- else}}
# users:
#   - name: ops
#     groups: [admin]
#     ssh_authorized_keys:
#       - ssh-ed25519 AAAA... ops@laptop
{{- end}}
