// Package roster defines whom a relay and its witness serve. A roster has only public keys, so sites share no secret.
//
// Admins send it from copies of a fleet directory of any age, in any order and in parts. A relay therefore never replaces
// its roster, but merges what it is sent ([Index.Merge]). Each entry carries its own history, so an old one is refused
// without any clock. An entry that is omitted stays, and only a denial removes a site.
package roster

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

const (
	// MaxNodes limits [Site.Nodes]. The further nodes of a large site are served as holders of its token.
	MaxNodes = 64
	// MaxKeys limits [Site.Keys].
	MaxKeys = 64
)

// Roster is all or a part of what a relay is to know.
type Roster struct {
	Admins Admins `json:"admins,omitzero"`
	Sites  []Site `json:"sites,omitempty"`
	// Denials are keys of users, nodes and sites. A denial is permanent, so no copy of a roster can outrank one.
	Denials []string `json:"denials,omitempty"`
}

// Admins are the users who may change a relay's roster.
type Admins struct {
	// Serial increases with each change of Keys.
	Serial uint64    `json:"serial"`
	Keys   []peer.ID `json:"keys"`
}

// Site is a site that a relay serves. Two entries are for the same site if they have a key in common.
type Site struct {
	// Keys are those of the site's tokens, the oldest first. Only the last admits machines.
	Keys []token.SiteKey `json:"keys"`
	// Nodes are those that an admin has pinned. They need no token.
	Nodes []peer.ID `json:"nodes,omitempty"`
}

// ID returns the site's first key, which stays when its token is rotated.
func (s Site) ID() token.SiteKey { return s.Keys[0] }

// Key returns the key of the site's current token.
func (s Site) Key() token.SiteKey { return s.Keys[len(s.Keys)-1] }

// denies requires sorted denials, as [Index.Merge] returns them.
func (r Roster) denies(key string) bool {
	_, found := slices.BinarySearch(r.Denials, key)
	return found
}

func (r Roster) deniesSite(s Site) bool {
	return slices.ContainsFunc(s.Keys, func(key token.SiteKey) bool { return r.denies(string(key)) })
}

// IsSiteKey reports whether text has the form of a [token.SiteKey].
func IsSiteKey(text string) bool { return siteKeyPattern.MatchString(text) }

var siteKeyPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// IsKey reports whether text is the key of a user, a node or a site.
func IsKey(text string) bool {
	_, isID := identity.Parse(text)
	return isID || IsSiteKey(text)
}

// UnmarshalJSON rejects a roster whose sites are malformed.
func (r *Roster) UnmarshalJSON(text []byte) error {
	type plain Roster
	if err := json.Unmarshal(text, (*plain)(r)); err != nil {
		return err
	}
	for _, s := range r.Sites {
		if len(s.Keys) == 0 || len(s.Keys) > MaxKeys || len(s.Nodes) > MaxNodes {
			return fmt.Errorf("a site needs 1 to %d keys, and at most %d nodes", MaxKeys, MaxNodes)
		}
		if slices.Contains(s.Keys, "") {
			return errors.New("a site has an empty key")
		}
	}
	return nil
}

// Split returns at least one part. None has more than size keys, unless a single entry does. The admins are in the last,
// because they may no longer include the sender.
func (r Roster) Split(size int) []Roster {
	parts := []Roster{{}}
	used := 0
	reserve := func(keys int) *Roster {
		used += keys
		if used > size {
			parts = append(parts, Roster{})
			used = keys
		}
		return &parts[len(parts)-1]
	}
	for _, key := range r.Denials {
		part := reserve(1)
		part.Denials = append(part.Denials, key)
	}
	for _, s := range r.Sites {
		part := reserve(len(s.Keys) + len(s.Nodes))
		part.Sites = append(part.Sites, s)
	}
	reserve(len(r.Admins.Keys)).Admins = r.Admins
	return parts
}
