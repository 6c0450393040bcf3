package roles

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// KeyVIP is the key of the [VIP] record. It exists while the policy has a virtual IP.
const KeyVIP = "vip"

// VIP names the voters that grant the lease on the virtual IP (package roles/vip). The lease itself is not recorded.
type VIP struct {
	// Voters are masters, and at most one [WitnessVoter]. They are sorted.
	Voters []NodeID `json:"voters"`
	// Next is set while the voters change. A lease then needs a majority of both.
	Next []NodeID `json:"next,omitempty"`
}

// maxVIPVoters bounds each list of a [VIP].
const maxVIPVoters = 32

const witnessVoterPrefix = "witness/"

// WitnessVoter returns the ID under which the witness of tiebreaker n votes.
func WitnessVoter(n int) NodeID { return NodeID(witnessVoterPrefix + strconv.Itoa(n)) }

// ParseWitnessVoter is the inverse of [WitnessVoter]. It returns false for the ID of a node.
func ParseWitnessVoter(id NodeID) (n int, ok bool) {
	number, ok := strings.CutPrefix(string(id), witnessVoterPrefix)
	if !ok {
		return 0, false
	}
	n, err := strconv.Atoi(number)
	return n, err == nil
}

// HasWitness reports whether the witness of tiebreaker n votes, or is about to.
func (v VIP) HasWitness(n int) bool {
	return slices.Contains(v.Voters, WitnessVoter(n)) || slices.Contains(v.Next, WitnessVoter(n))
}

// checkVIP allows the voters to change only by way of [VIP.Next].
func checkVIP(c change[VIP]) error {
	next := c.new
	old := c.old
	if len(next.Voters) == 0 || max(len(next.Voters), len(next.Next)) > maxVIPVoters {
		return fmt.Errorf("the virtual IP needs 1 to %d voters", maxVIPVoters)
	}
	for _, id := range slices.Concat(next.Voters, next.Next) {
		if _, isWitness := ParseWitnessVoter(id); !isWitness && !c.Verifier.IsNodeID(id) {
			return fmt.Errorf("the virtual IP's voter %.64q is neither a peer ID nor a witness", string(id))
		}
	}
	switch completes := slices.Equal(next.Voters, old.Next) && len(next.Next) == 0; {
	case completes:
		return nil
	case !c.isFromCoordinator():
		return errors.New("only the coordinator may choose the virtual IP's voters")
	case !c.created && !slices.Equal(next.Voters, old.Voters):
		return errors.New("the virtual IP's new voters must first vote alongside the current ones")
	}
	return nil
}
