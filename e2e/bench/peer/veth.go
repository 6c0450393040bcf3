package peer

import "context"

// Veth is the bare link without a VPN, the upper bound for all other peers.
type Veth struct{ site }

// NewVeth returns the bare link. Stop removes the working directory dir.
func NewVeth(dir string) *Veth { return &Veth{site{name: "veth", dir: dir}} }

// Start implements Peer.
func (v *Veth) Start(ctx context.Context, nodes int) error { return v.open(ctx, nodes) }

// Join implements Peer. It returns immediately.
func (v *Veth) Join(context.Context) (JoinResult, error) {
	var joined JoinResult
	for i := 1; i <= v.lan.Nodes(); i++ {
		joined.Addresses = append(joined.Addresses, v.lan.Node(i).Address())
	}
	return joined, nil
}
