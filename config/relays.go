package config

import (
	"errors"
	"slices"

	"github.com/muster-edge/muster/p2p/witness"
)

// Relays holds the specs of relays; see [witness.Spec].
type Relays []string

// Specs parses the specs. It rejects a relay that is listed twice, whose two sessions would keep replacing each other.
func (r Relays) Specs() (all []witness.Spec, _ error) {
	for _, text := range r {
		spec, err := witness.ParseRelaySpec(text)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(all, func(other witness.Spec) bool { return other.Key() == spec.Key() }) {
			return nil, errors.New("the relay at " + spec.Address + " is listed twice")
		}
		all = append(all, spec)
	}
	return all, nil
}

// DisablesRelays reports whether p2p.relays is an explicit empty list, which confirms that the site is to leave its
// relays. Omitting the key does not, because that is a likely mistake.
func (c *Config) DisablesRelays() bool {
	return len(c.P2P.Relays) == 0 && !c.Origin("p2p.relays").IsDefault()
}

// noteRelayChange warns about a change that removes every relay without confirmation.
func noteRelayChange(before, after *Config) string {
	was, _ := before.P2P.Relays.Specs() // both configurations are valid
	is, _ := after.P2P.Relays.Specs()
	isKept := func(old witness.Spec) bool {
		return slices.ContainsFunc(is, func(s witness.Spec) bool { return s.Key() == old.Key() })
	}
	if len(was) == 0 || after.DisablesRelays() || slices.ContainsFunc(was, isKept) {
		return ""
	}
	return "a master that loses all its relays rolls back; add a new relay before you remove the old ones, or " +
		"confirm with `relays: []`"
}

func checkRelay(text string) string {
	if _, err := witness.ParseRelaySpec(text); err != nil {
		return "invalid relay address: " + err.Error()
	}
	return ""
}
