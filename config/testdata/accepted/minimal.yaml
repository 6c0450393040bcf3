#cloud-config
p2p:
  network_token: b3RwOgogIGRodDoKICAgIGludGVydmFsOiA5MDAw
