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

// recoveryContext keeps the signature of a recovery from being used for anything else.
const recoveryContext = "muster recovery 1"

// Recovery is the first record of a generation: who minted it, from which copy, and who goes on. It is signed, because
// a node of a lower generation gives way to it, votes and cluster data included.
type Recovery struct {
	Version    int    `json:"version"`
	Site       string `json:"site"`
	From       uint64 `json:"from"` // generation whose copy was taken
	Generation uint64 `json:"generation"`
	Index      uint64 `json:"index"` // of that copy
	By         string `json:"by"`    // peer ID of the node that an operator ran it on
	// Kept are the nodes whose Kubernetes server data goes on. Any other node that
	// was a server wipes before it starts Kubernetes again.
	Kept []string `json:"kept,omitempty"`
	// Lost are the masters that were given up.
	Lost []string `json:"lost,omitempty"`
	// ByWorker reports that By was not a master, so that other nodes wait for a confirmation. It is a hint for messages.
	ByWorker bool `json:"by_worker,omitempty"`
	// SnapshotKey is the public snapshot key of the copy, which a new generation replaces. Only By reads it, to check a
	// confirmation before storing it.
	SnapshotKey []byte `json:"snapshot_key,omitempty"`
	Signature   []byte `json:"signature"`
}

// recoveryKey is where the record of a generation lies.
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

// Statement returns what a key signs to confirm the recovery.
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

// Recoveries returns how a site came to its generation, in order. It verifies no signatures.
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

// Snapshot is the decisions of a site at one index, in one generation, as some node had them.
type Snapshot struct {
	site  Site
	state *decisions.State
}

// View returns the decisions.
func (c Snapshot) View() decisions.View { return c.state.View() }

// signRecovery returns the record as it is stored.
func signRecovery(self *identity.Identity, r Recovery) (value []byte, err error) {
	if r.Signature, err = self.Sign(recoveryContext, r.signedBytes()); err != nil {
		return nil, err
	}
	return json.Marshal(r)
}
