// Package network reconciles a node's networking with the ledger: the VPN device and its peers, DNS, the virtual IP
// that moves between the masters, and the addresses of the machine's own interfaces.
package network
