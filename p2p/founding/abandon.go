package founding

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// BlockedAttempt describes a stalled bootstrap attempt that this node has promised to join and could abandon.
type BlockedAttempt struct {
	Site     string   `json:"site"`
	Proposer string   `json:"proposer"`
	Founders []string `json:"founders"`
	Masters  []string `json:"masters"`
	// Unreachable lists the offline founding masters. Without them the attempt can neither commit nor abort.
	Unreachable []string `json:"unreachable"`
}

var (
	// ErrNotPromised means that this node has not promised to join any undecided bootstrap attempt.
	ErrNotPromised = errors.New("this node is not part of a pending site bootstrap")
	// errNotBlocked means that a quorum of the attempt's masters seems reachable. It does not mean that the attempt
	// will finish, because a master's failure takes time to detect.
	errNotBlocked = errors.New("the bootstrap may still finish")
)

func (m *machine) abandon(site string) error {
	b, err := m.blocked()
	if err != nil {
		return err
	}
	if b.Site != site {
		return fmt.Errorf("this node is now bootstrapping site %s, not %s: %w", b.Site, site, ErrNotPromised)
	}
	delete(m.attempts, site)
	m.state.Abandoned = append(slices.Clip(m.state.Abandoned), site)
	m.discovery.waitTicks = 0
	m.node.markDirty()
	return nil
}

func (m *machine) blocked() (BlockedAttempt, error) {
	a := m.attempts.promised()
	if a == nil && len(m.attempts) >= maxAttempts {
		a = m.attempts[slices.Min(slices.Collect(maps.Keys(m.attempts)))] // a full table blocks new promises
	}
	if a == nil || m.state.Founded != nil {
		return BlockedAttempt{}, ErrNotPromised
	}
	g := a.Genesis
	b := BlockedAttempt{
		Site: g.Site, Proposer: g.Proposer, Founders: g.Founders, Masters: g.Masters, Unreachable: m.node.unreachable(g.Masters),
	}
	if seen := len(g.Masters) - len(b.Unreachable); seen >= g.quorum() {
		return b, fmt.Errorf("%w: %d of the %d initial masters of site %s seem reachable, which is enough to complete "+
			"or abort it. If they have just been lost, try again in a minute",
			errNotBlocked, seen, len(g.Masters), g.Site)
	}
	return b, nil
}
