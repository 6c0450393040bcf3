package vip

import (
	"slices"

	"github.com/muster-edge/muster/roles"
)

// Config is what a node knows from its copy of the ledger. With the zero value, it claims nothing.
type Config struct {
	roles.VIP
	// Version is the index of the VIP record.
	Version uint64
	// Candidates are the masters that may hold the address, sorted.
	Candidates []roles.NodeID
}

// isAlone reports whether id is the only voter and the only master.
func (c Config) isAlone(id roles.NodeID) bool {
	return slices.Equal(c.Participants(), []roles.NodeID{id})
}

// Participants returns the voters and the candidates, sorted.
func (c Config) Participants() []roles.NodeID {
	all := slices.Concat(c.Voters, c.Next, c.Candidates)
	slices.Sort(all)
	return slices.Compact(all)
}

// isQuorum reports whether ids include a majority of the voters and, during a change, of the next voters.
func (c Config) isQuorum(ids []roles.NodeID) bool {
	return isMajority(ids, c.Voters) && (len(c.Next) == 0 || isMajority(ids, c.Next))
}

func isMajority(ids, voters []roles.NodeID) bool {
	count := 0
	for _, id := range voters {
		if slices.Contains(ids, id) {
			count++
		}
	}
	return count > len(voters)/2
}
