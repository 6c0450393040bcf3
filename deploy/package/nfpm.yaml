# Package for installing Muster on an existing OS (docs/guides/existing-linux.md). `deploy/package/build` sets the
# variables. The units and configuration files are shared with the Muster OS image.
name: muster
arch: ${GOARCH}
version: ${VERSION}
maintainer: The authors of Muster <https://github.com/muster-edge/muster>
homepage: https://github.com/muster-edge/muster
license: Apache-2.0
section: admin
description: |
  Turns identical machines into a Kubernetes site.
  Run `muster deploy join` to join the encrypted mesh, take a role and start K3s.
recommends: [ca-certificates]
rpm: {buildhost: muster}
contents:
  - {src: "${BINARY}", dst: /usr/bin/muster, expand: true, file_info: {mode: 0755}}
  - {src: deploy/systemd/muster.service, dst: /usr/lib/systemd/system/muster.service, file_info: {mode: 0644}}
  - {src: deploy/systemd/muster-mesh-relay.service, dst: /usr/lib/systemd/system/muster-mesh-relay.service, file_info: {mode: 0644}}
  - {src: deploy/systemd/muster-relay.service, dst: /usr/lib/systemd/system/muster-relay.service, file_info: {mode: 0644}}
  - {src: deploy/systemd/muster-pods.service, dst: /usr/lib/systemd/system/muster-pods.service, file_info: {mode: 0644}}
  - {dst: /usr/lib/systemd/system/cri-containerd-.scope.d, type: dir, packager: rpm}
  - src: deploy/os/adopted/usr/lib/systemd/system/cri-containerd-.scope.d/10-muster.conf
    dst: /usr/lib/systemd/system/cri-containerd-.scope.d/10-muster.conf
    file_info: {mode: 0644}
  - src: deploy/os/adopted/usr/lib/systemd/network/05-muster-links.network
    dst: /usr/lib/systemd/network/05-muster-links.network
    file_info: {mode: 0644}
  - src: deploy/os/adopted/usr/lib/NetworkManager/conf.d/90-muster-links.conf
    dst: /usr/lib/NetworkManager/conf.d/90-muster-links.conf
    file_info: {mode: 0644}
  - {dst: /usr/share/doc/muster, type: dir, packager: rpm} # dpkg tracks directories automatically
  - {dst: /usr/lib/NetworkManager, type: dir, packager: rpm}
  - {dst: /usr/lib/NetworkManager/conf.d, type: dir, packager: rpm}
  - {dst: /usr/share/man/man1, type: dir, packager: rpm}
  - {src: "${MAN}/*", dst: /usr/share/man/man1, expand: true, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/muster/copyright, file_info: {mode: 0644}}
scripts:
  postinstall: deploy/package/postinst
  preremove: deploy/package/prerm
  postremove: deploy/package/postrm
