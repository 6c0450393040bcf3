package token

// MaxPreviousNetworks is the number of rotated tokens that a node remembers. A machine that missed that many rotations
// still finds its site, or learns that its token was replaced.
const MaxPreviousNetworks = 4

// Networks holds the networks of a site's current token and of its previous ones, newest first. Only the current one
// admits nodes without an approval. A node still responds under the previous names, so that members that were offline
// find it, and joining nodes learn that their token was replaced.
type Networks struct {
	Epoch    uint64 // enrolment epoch: the number of token rotations
	Current  Network
	Previous []Network
}

// Equal reports whether n and o have the same secret and network_id.
func (n Network) Equal(o Network) bool { return n.Label("token") == o.Label("token") }
