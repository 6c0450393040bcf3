// Package persistent lists the paths that Muster's OS keeps across reboots. The initramfs mounts them, and validation
// warns about data elsewhere.
package persistent

// Paths hold a machine's state. Unlike Kairos's PERSISTENT_STATE_PATHS, they include no directory in which an
// image has settings or programs, because the persistent copy would hide those of the next image.
var Paths = []string{
	// Identities of third-party agents. ssh-host-keys.service keeps the SSH host keys in /usr/local, and the names for
	// iSCSI and NVMe are derived from the machine ID.
	"/etc/netbird", "/etc/salt/pki",
	// Portworx's node identity, and ZFS's list of the pools to import. Without them, volumes are missing after a reboot.
	"/etc/pwx", "/etc/zfs",
	// Add-ons install CNI, runtime and volume plugins here. A CNI's files must exist before its installer runs again,
	// for containerd to release the addresses of the last boot's pods.
	"/etc/cni", "/opt/cni", "/opt/containerd", "/usr/libexec/kubernetes",
	// The volumes of upstream's local-path provisioner. K3s's copy uses /var/lib/rancher.
	"/opt/local-path-provisioner",
	"/home", "/root",
	"/var/cores", "/var/lib/ca-certificates", "/var/lib/calico", "/var/lib/chrony", "/var/lib/cni",
	"/var/lib/confexts", "/var/lib/containerd", "/var/lib/dbus", "/var/lib/etcd", "/var/lib/extensions", "/var/lib/k0s",
	"/var/lib/kairos",
	"/var/lib/kubelet", "/var/lib/longhorn", "/var/lib/netbird", "/var/lib/netdata/registry", "/var/lib/osd",
	"/var/lib/rancher", "/var/lib/rook", "/var/lib/systemd/timesync", "/var/lib/tailscale", "/var/lib/teleport",
	"/var/lib/wicked", "/var/lib/zerotier-one", "/var/log",
}

// Required persist regardless of the layout. Without them, a node loses its identity on reboot.
var Required = []string{"/etc/rancher/node", "/var/lib/kubelet", "/var/lib/rancher"}
