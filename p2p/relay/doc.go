// Package relay connects users to machines that accept no inbound connections, through a server that holds no token
// and no name. Both ends dial out, with WebSocket over TLS. The relay only copies bytes: the mesh's own TLS and
// admission run inside each call, so a relay can neither read a call nor gain access.
//
// A relay is a witness with one more route ([Server]), and is named by [witness.Spec.Relay]. It serves the machines of the
// sites in its roster (package roster), each site within a quota. Users can list and call the machines that name their
// key. A server gets the relay's key and its first roster as an [Installation].
//
// # On a machine
//
// A [Listener] stays registered with every relay. The host needs neither a token nor a ledger:
//
//	listener := relay.NewListener(relay.Client{Key: key}, specs, nil)
//	listener.Register(relay.Registration{Callers: users, Tag: tag, Proof: proof}) // again after each change
//	host, err := p2p.NewHost(p2p.HostConfig{
//		Identity: key, RelayListener: listener,
//		MembershipStatus: statusOf, // a call is admitted only for identity.StatusUser
//	})
//	host.Handle(protocol, p2p.AccessUser, handler)
//
// # On a laptop
//
// A [Client] has no state. One host can call any number of sites:
//
//	client := relay.Client{Key: key}
//	machines, err := client.List(ctx, relaySpec)
//	host, err := p2p.NewHost(p2p.HostConfig{
//		Identity: key, RelayDialer: client,
//		MembershipStatus: statusOf, // identity.StatusMember for the machines to call
//	})
//	err = host.Connect(ctx, peer.AddrInfo{ID: machines[0].ID, Addrs: relay.Addrs(relaySpecs)})
//
// Everything that a relay reports is unauthenticated. Only a completed call proves which key is at the other end.
//
// The protocol is frozen, because recovery images are rarely upgraded. See docs/reference/protocol.md §29. This package
// is unrelated to the circuit relay that the nodes of one site offer each other.
package relay
