package token

// MaxPreviousNetworks is how many tokens that were replaced a node goes on
// knowing: enough that a machine which was off for several rotations still finds
// the others, and that one with a token of the last few is told so.
const MaxPreviousNetworks = 4

// Networks is what a node knows of the site's tokens: the present one's network,
// and those of tokens that it replaced, newest first. Only the present one lets
// newcomers in; under the former names a node still answers, so that members
// that were away find it, and newcomers hear that their token was replaced.
type Networks struct {
	Epoch    uint64 // of enrolment: how often the token was replaced
	Current  Network
	Previous []Network
}

// Equal reports whether a and b are one network: the same secret and network_id.
func (n Network) Equal(o Network) bool { return n.Label("token") == o.Label("token") }
