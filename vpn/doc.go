// Package vpn is the data plane: one WireGuard device per node, its peers, and
// the mesh's DNS.
//
// The device is the kernel's where the kernel has WireGuard, and
// golang.zx2c4.com/wireguard in a process of its own where it does not
// ([ServeDevice]). Both are configured through wgctrl, with the same configuration,
// and both carry packets while no agent runs, so nothing above this package knows
// which one it is.
//
// [PathManager] keeps the best way to every peer. It proves endpoints by probes of its
// own from WireGuard's port before the device uses one, and where no endpoint
// answers it gives the device one on loopback, behind which packets go through
// the mesh. Connections inside notice neither.
//
// AllowedIPs hold exactly a peer's own mesh address. So a node cannot speak for another.
package vpn
