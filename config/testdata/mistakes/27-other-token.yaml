#cloud-config
p2p: {network_token: muster1-ahdblkhroivonjxb3r5rzpicivajubhbngw4d2z4tjkltlhr43gaqaaadljipsi, minimum_nodes: 3}
users: [{name: ops, groups: [admin], ssh_authorized_keys: ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHdxyTydK0yAFVOqjR9zwLesVDJsodti52Cebt3nCkM2 ops"]}]
