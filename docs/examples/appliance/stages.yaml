#cloud-config
# The image's own stages. They run at every site, in addition to those of the site's configuration.
stages:
  rootfs:
    - name: keep the broker's database
      environment_file: /run/cos/extra-layout.env
      environment:
        CUSTOM_BIND_MOUNTS: /var/lib/mosquitto
  muster.check:
    - name: a heartbeat passes through the broker
      commands: [mosquitto_sub --topic heartbeat -C 1 -W 20]
