#cloud-config
p2p: {network_token: muster1-aex7y2wfq3gbjykjx2xaua3ud4c55y4773fvjsltduxnajxhhdmq4aaaj7qbl3y, minimum_nodes: 3}
k3s:
  enabled:true
users: [{name: ops, groups: [admin], ssh_authorized_keys: ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHdxyTydK0yAFVOqjR9zwLesVDJsodti52Cebt3nCkM2 ops"]}]
