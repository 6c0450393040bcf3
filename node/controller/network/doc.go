// Package network has a node's end of the mesh as the site decided it: the VPN's device and its peers, names, the
// virtual address that the masters hold in turn, and the addresses of the machine's own cards.
package network
