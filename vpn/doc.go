// Package vpn is the data plane: one WireGuard device per node, its peers, and the mesh's DNS.
//
// The device is the kernel's if the kernel supports WireGuard, and otherwise golang.zx2c4.com/wireguard in a separate
// process ([userspace]). Both are configured identically through wgctrl, and both carry traffic while the agent is
// down, so callers need not distinguish them.
//
// [PathManager] maintains the best path to each peer. It verifies an endpoint with probes from WireGuard's port before
// the device uses it. If no endpoint responds, it points the device at a loopback proxy that relays packets through the
// mesh. Path changes are transparent to connections in the tunnel. In a large site, the path to a peer on the LAN stays
// [PathIdle] until it carries traffic.
//
// A peer's AllowedIPs hold only its own mesh address, so a node cannot spoof another.
package vpn
