package roster

import (
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// proofPurpose replaces the site's ID in [token.Token.ProveSite], so that a laptop accepts no proof that a relay has seen.
const proofPurpose = "relay"

// Prove returns the proof for a relay or a witness that a machine has a token.
func Prove(own token.Token, machine peer.ID) []byte {
	return own.ProveSite(machine.String(), proofPurpose)
}

// Account is the quota against which a machine counts. Each site has one for its pinned nodes, and one for the other
// holders of its token, which may have leaked.
type Account struct {
	// Site is the [Site.ID].
	Site token.SiteKey `json:"site"`
	// Token is empty for the pinned nodes.
	Token token.SiteKey `json:"token,omitempty"`
}

// IsPinned reports whether the account is that of a site's pinned nodes.
func (a Account) IsPinned() bool { return a.Token == "" }

// Index answers queries about a roster. It is immutable.
type Index struct {
	roster    Roster
	byKey     map[token.SiteKey]int // including former keys
	byTag     map[string]Account
	byNode    map[peer.ID]Account // without denied nodes
	byShortID map[string][]peer.ID
}

// NewIndex indexes a result of [Index.Merge], or an empty roster.
func NewIndex(r Roster) *Index {
	x := &Index{
		roster: r, byKey: map[token.SiteKey]int{}, byTag: map[string]Account{},
		byNode: map[peer.ID]Account{}, byShortID: map[string][]peer.ID{},
	}
	for i, s := range r.Sites {
		for _, key := range s.Keys {
			x.byKey[key] = i
		}
		x.byTag[s.Key().Tag()] = Account{Site: s.ID(), Token: s.Key()}
		for _, node := range s.Nodes {
			if _, isTaken := x.byNode[node]; !isTaken && !x.IsDenied(node) {
				short := identity.ShortID(node)
				x.byNode[node] = Account{Site: s.ID()}
				x.byShortID[short] = append(x.byShortID[short], node)
			}
		}
	}
	return x
}

// IsDenied reports whether the key of a user or a node is denied.
func (x *Index) IsDenied(key peer.ID) bool { return x.roster.denies(key.String()) }

// IsAdmin reports whether a user may change the roster.
func (x *Index) IsAdmin(user peer.ID) bool {
	return slices.Contains(x.roster.Admins.Keys, user) && !x.IsDenied(user)
}

// Pinned returns the account of a node that is pinned and not denied.
func (x *Index) Pinned(node peer.ID) (Account, bool) {
	account, ok := x.byNode[node]
	return account, ok
}

// PinnedWithShortID returns the pinned nodes with an [identity.ShortID].
func (x *Index) PinnedWithShortID(short string) []peer.ID { return x.byShortID[short] }

// TokenAccount returns the account of the holders of a site's current token, if the roster has the site.
func (x *Index) TokenAccount(site token.SiteKey) (Account, bool) {
	i, ok := x.byKey[site]
	if !ok {
		return Account{}, false
	}
	return Account{Site: x.roster.Sites[i].ID(), Token: x.roster.Sites[i].Key()}, true
}

// Admit returns the account of a machine that is pinned, or has proved the current token of the site with this tag.
// The caller has authenticated the machine.
func (x *Index) Admit(machine peer.ID, tag string, proof []byte) (Account, bool) {
	if account, isPinned := x.Pinned(machine); isPinned {
		return account, true
	}
	account, isListed := x.byTag[tag]
	return account, isListed && !x.IsDenied(machine) && account.Token.Verify(machine.String(), proofPurpose, proof)
}

// IsForgedTag reports whether a machine that counts against account uses another site's tag, without proof of that
// site's token. A tag that the roster lacks is not forged: a site rotates its token before an admin can send the new key.
func (x *Index) IsForgedTag(account Account, machine peer.ID, tag string, proof []byte) bool {
	owner, isListed := x.byTag[tag]
	return isListed && owner.Site != account.Site && !owner.Token.Verify(machine.String(), proofPurpose, proof)
}
