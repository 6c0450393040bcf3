// Package iface assigns addresses to this machine's links: the site's virtual IP, and a link's previous address when
// DHCP fails.
//
// The virtual IP has a lifetime that the kernel enforces (valid_lft). If the agent is frozen or killed, or has lost its
// lease, the kernel removes the address and stops responding for it. This package does not decide which node holds the
// address, or for how long.
package iface
