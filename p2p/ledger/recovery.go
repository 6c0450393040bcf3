package ledger

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// recoveryContext provides domain separation for recovery signatures.
const recoveryContext = "muster recovery 1"

// Recovery is the first record of a generation. It names the node that started it, the source snapshot and the
// surviving masters. It is signed, because it makes nodes of older generations give up their votes and cluster data.
type Recovery struct {
	Version    int    `json:"version"`
	Site       string `json:"site"`
	From       uint64 `json:"from"` // generation of the source snapshot
	Generation uint64 `json:"generation"`
	Index      uint64 `json:"index"` // index of the source snapshot
	By         string `json:"by"`    // peer ID of the node that ran the recovery
	// Kept lists the nodes that keep their K3s server data. Any other former server wipes its data before it starts K3s
	// again.
	Kept []string `json:"kept,omitempty"`
	// Lost lists the masters that were declared lost.
	Lost []string `json:"lost,omitempty"`
	// ByWorker is set if the node in By was not a master, in which case other nodes wait for a confirmation. It is used
	// only in messages.
	ByWorker  bool   `json:"by_worker,omitempty"`
	Signature []byte `json:"signature"`
}

// recoveryKey returns the key of a generation's Recovery.
func recoveryKey(generation uint64) string {
	return roles.PrefixRecovery + strconv.FormatUint(generations.Number(generation), 10)
}

func (r Recovery) signedBytes() []byte {
	number := func(n uint64) string { return strconv.FormatUint(n, 10) }
	fields := []string{r.Site, number(r.From), number(r.Generation), number(r.Index), r.By, fmt.Sprint(len(r.Kept))}
	return identity.SignedFields(append(append(fields, r.Kept...), r.Lost...)...)
}

// verify returns the node that signed the record.
func (r Recovery) verify() (peer.ID, error) {
	id, valid := identity.Parse(r.By)
	if !valid {
		return "", fmt.Errorf("recovery as generation %s: %q is not a peer ID", generations.Format(r.Generation), r.By)
	}
	return id, identity.Verify(id, recoveryContext, r.signedBytes(), r.Signature)
}

// Statement returns the message that must be signed to confirm the recovery.
func (r Recovery) Statement() generations.Statement {
	return generations.Statement{Site: Site{ID: r.Site, Generation: r.Generation}, Node: r.By}
}

// LastRecovery returns the recovery that started the generation of v, and false if there was none.
func LastRecovery(v decisions.View) (Recovery, bool) {
	all := Recoveries(v)
	if len(all) == 0 {
		return Recovery{}, false
	}
	return all[len(all)-1], true
}

// Recoveries returns the site's recoveries, oldest first. It verifies no signatures.
func Recoveries(v decisions.View) []Recovery {
	var out []Recovery
	for _, e := range v.List(roles.PrefixRecovery) {
		if r, err := roles.Decode[Recovery](e); err == nil {
			out = append(out, r.Value)
		}
	}
	slices.SortFunc(out, func(a, b Recovery) int {
		switch {
		case generations.Supersedes(a.Generation, b.Generation):
			return 1
		case generations.Supersedes(b.Generation, a.Generation):
			return -1
		}
		return 0
	})
	return out
}

// Snapshot is one node's ledger state at one index of one generation.
type Snapshot struct {
	site  Site
	state *decisions.State
}

// View returns the snapshot's contents.
func (c Snapshot) View() decisions.View { return c.state.View() }

// signRecovery signs r and returns its stored encoding.
func signRecovery(self *identity.Identity, r Recovery) (value []byte, err error) {
	if r.Signature, err = self.Sign(recoveryContext, r.signedBytes()); err != nil {
		return nil, err
	}
	return json.Marshal(r)
}
