package condition

// Conditions of the machine's own networks.
var (
	// LinkDown is site-wide because it explains why every other node seems to be lost.
	LinkDown = define(Definition{
		Code: "LinkDown", Type: TypeNetworkDegraded, Severity: Error, SiteWide: true,
		Message: "This node has no link on {interfaces}, so it cannot reach the other nodes. They may be healthy.",
		Remedy:  Advise("Check the cable and the switch. The node reconnects by itself when the link returns."),
	})
	LANNotFound = define(Definition{
		Code: "LANNotFound", Type: TypeNetworkDegraded, Severity: Error, NeedsLink: true,
		Message: "p2p.lan is {lan}, but this machine has no address there, so no other node can reach it. " +
			"Its addresses are: {addresses}.",
		Remedy: Advise("Correct p2p.lan, or connect that network."),
	})
	KubernetesRangeConflict = define(Definition{
		Code: "KubernetesRangeConflict", Type: TypeAddressConflict, Severity: Warning,
		Message: "The K3s network {range} ({flag}) contains {address}, which this node uses or must reach.",
		Remedy: Advise("Change the conflicting address. {flag} in k3s.args cannot be changed after the site is " +
			"bootstrapped."),
	})
	KubernetesRangeBlocksK3s = define(Definition{
		Code: "KubernetesRangeBlocksK3s", Type: TypeAddressConflict, Severity: Error,
		Message: "K3s is not started, because its range {range} would make the address {address} unreachable.",
	})
	RelayUnreachable = define(Definition{
		Code: "RelayUnreachable", Type: TypeRemoteAccessDegraded, Severity: Warning,
		Message: "Users cannot reach the node through the relay {relay}: {error}.",
		Remedy: Advise("Check that the relay is running and that p2p.relays has the line that it prints. If the network " +
			"requires a proxy, set HTTPS_PROXY for muster.service."),
	})
	NoRelayConnected = define(Definition{
		Code: "NoRelayConnected", Type: TypeRemoteAccessDegraded, Severity: Warning,
		Message: "The node is connected to none of its relays, so users can reach it only on the site's own network.",
		Remedy:  Advise("Check the site's uplink and HTTP proxy, and the error that is reported for each relay."),
	})
	RescueFileStale = define(Definition{
		Code: "RescueFileStale", Type: TypeRemoteAccessDegraded, Severity: Warning,
		Message: "The rescue file cannot be updated: {error}. In rescue mode, the machine may be unreachable or accept " +
			"former users.",
		Remedy: Advise("Check that /oem is writable and has free space."),
	})
	LinkLocalOnly = define(Definition{
		Code: "LinkLocalOnly", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "This machine has only link-local addresses (on {interfaces}), which Muster does not use, so it " +
			"cannot reach other nodes.",
		Remedy: Advise("Provide DHCP, or router advertisements with a global or unique local IPv6 prefix, or set a static " +
			"address."),
	})
	PodEgressUnavailable = define(Definition{
		Code: "PodEgressUnavailable", Type: TypePodNetworkUnavailable, Severity: Warning,
		Message: "This machine has only IPv6 addresses, and pods have only IPv4 addresses ({range}). Its pods cannot " +
			"reach the LAN, the Internet or upstream DNS servers.",
		Remedy: Advise("Give the LAN IPv4, or run such pods with hostNetwork: true and dnsPolicy: Default."),
	})
	DHCPPending = define(Definition{
		Code: "DHCPPending", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "{interface} has no address. In {remaining} this node will fall back to its previous address " +
			"{address}.",
	})
	DHCPFallbackActive = define(Definition{
		Code: "DHCPFallbackActive", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "{interface} did not get a DHCP lease. This node is using its previous address {address}.",
	})
	DHCPFallbackFailed = define(Definition{
		Code: "DHCPFallbackFailed", Type: TypeNetworkDegraded, Severity: Error,
		Message: "{interface} did not get a DHCP lease, and another machine now uses its previous address " +
			"{address}.",
		Remedy: Advise("Check the DHCP server."),
	})
	DuplicateAddress = define(Definition{
		Code: "DuplicateAddress", Type: TypeAddressConflict, Severity: Warning,
		Message: "Another machine on {interface} ({mac}) also uses the address {address}, so each receives packets " +
			"that are meant for the other.",
		Remedy: Advise("Give one of them another address."),
	})
	DNSResolutionLost = define(Definition{
		Code: "DNSResolutionLost", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "DNS names no longer resolve on this machine, but they do on {@peer}.",
		Remedy:  Advise("Check /etc/resolv.conf and the DNS servers in it."),
	})
)

var vipConflictRemedy = Advise("Give that device another address, or change kubevip.eip. Keep the virtual IP outside the " +
	"range of the DHCP server.")

// Conditions of the mesh and the VIP.
var (
	PathMTUTooLow = define(Definition{
		Code: "PathMTUTooLow", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "Large packets are lost: the path to {@peers} drops those of {mtu} bytes. The mesh uses smaller ones, " +
			"but other connections can open and then hang.",
		Remedy: Advise("Set an MTU of at least {mtu} on every NIC, VLAN, VPN and uplink along the path."),
	})
	PathPacketLoss = define(Definition{
		Code: "PathPacketLoss", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "The path to {@peers} loses some large packets, which slows down every transfer.",
		Remedy:  Advise("Replace the cable, switch port or NIC of the machine for which all other nodes report this."),
	})
	FirewallFailed = define(Definition{
		Code: "FirewallFailed", Type: TypeNetworkDegraded, Severity: Error,
		Message: "The firewall cannot be applied, so hosts on the LAN may reach every pod and Service: {error}.",
		Remedy: Advise("Use a kernel with the modules nf_tables, nft_ct and nft_reject_inet. To run without the firewall, " +
			"add 0.0.0.0/0 and ::/0 to p2p.trusted_networks, and remove p2p.private_api."),
	})
	FirewallRestored = define(Definition{
		Code: "FirewallRestored", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "Another program recently changed or removed the nftables table `inet muster`. The node has restored it.",
		Remedy: Advise("Remove `flush ruleset` from your own rules. To let a network reach the pods, add it to " +
			"p2p.trusted_networks."),
	})
	WireGuardKeyConflict = define(Definition{
		Code: "WireGuardKeyConflict", Type: TypeIdentityConflict, Severity: Warning,
		Message: "{@claimant} claims the WireGuard key of {@owner}, and is excluded from the mesh.",
		Remedy:  Advise("Shut {@claimant} down. To use it again, wipe its state directory."),
	})
	NodeRevoked = define(Definition{
		Code: "NodeRevoked", Type: TypeMembershipLost, Severity: Error,
		Message: "This node was revoked (reason: {reason}). No other node accepts its connections.",
		Remedy:  Advise("To reuse the machine, wipe its state directory and give it the site's new token."),
	})
	LinkFlapping = define(Definition{
		Code: "LinkFlapping", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "The NIC {link} has lost carrier {count} times in {duration}, so this node leaves the virtual IP to " +
			"other masters.",
		Remedy: Advise("Replace the cable, or use another switch port."),
	})
	LANUnreachable = define(Definition{
		Code: "LANUnreachable", Type: TypeNetworkDegraded, Severity: Warning,
		Message: "The NIC {link} has carrier, but hosts on its LAN that respond to other masters do not respond to " +
			"this one. It leaves the virtual IP to those masters.",
		Remedy: Advise("Check the switch, and the VLAN and isolation settings of this machine's port."),
	})
	VIPWithoutMajority = define(Definition{
		Code: "VIPWithoutMajority", Type: TypeVIPUnavailable, Severity: Warning, SiteWide: true, NeedsLink: true,
		Message: "The virtual IP {address} is down, as far as this node can see. A master holds it only while it " +
			"reaches a majority of: {voters}.",
		Remedy: Advise("Check their power and their network, and remove any former master among them that will not " +
			"return. Applications still respond on the nodes' own addresses."),
	})
	VIPUnusable = define(Definition{
		Code: "VIPUnusable", Type: TypeVIPUnavailable, Severity: Warning,
		Message: "The virtual IP {address} is down, because the master with its lease cannot serve it: {error}.",
		Remedy:  Advise("Check the masters' cables, and that kubevip.eip and kubevip.interface match their network."),
	})
	VIPInUse = define(Definition{
		Code: "VIPInUse", Type: TypeVIPUnavailable, Severity: Warning,
		Message: "The virtual IP {address} is down, because the device with the MAC address {mac} uses it.",
		Remedy:  vipConflictRemedy,
	})
	VIPShared = define(Definition{
		Code: "VIPShared", Type: TypeVIPUnavailable, Severity: Warning,
		Message: "The device with the MAC address {mac} has also taken the virtual IP {address}. Clients may reach it " +
			"instead of the site, and no other master can take the address over.",
		Remedy: vipConflictRemedy,
	})
)
