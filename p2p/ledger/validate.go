package ledger

import (
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// validateCommand returns the transaction to commit, with its records normalized. It returns a *RefusedError if the
// author is not authorized or a record is invalid. Package roles defines the rules.
func validateCommand(v decisions.View, coordinator peer.ID, c decisions.Command) (decisions.Txn, error) {
	p := roles.Proposal{Author: nodeID(c.Author), Coordinator: nodeID(coordinator), Before: v, Verifier: proofs{}}
	var changes []roles.Mutation
	for _, op := range c.Txn.Ops {
		changes = append(changes, roles.Mutation{Key: op.Key, Value: op.Value})
	}
	normalized, err := p.Validate(changes, func(changes []roles.Mutation) roles.View { return v.With(changes) })
	if err != nil {
		return decisions.Txn{}, &RefusedError{Reason: err.Error()}
	}
	txn := c.Txn
	txn.Ops = nil
	for _, change := range normalized {
		txn.Ops = append(txn.Ops, decisions.Op{Key: change.Key, Value: change.Value, Delete: change.Value == nil})
	}
	return txn, nil
}

// proofs implements [roles.Verifier].
type proofs struct{}

func (proofs) IsNodeID(id roles.NodeID) bool {
	_, ok := identity.Parse(string(id))
	return ok
}

func (proofs) VerifyJoinRequest(id roles.NodeID, request []byte) (roles.MemberRecord, error) {
	r, err := verifyEnrolment(id, request)
	return r.memberRecord(id), err
}

func (proofs) Recipients(secret []byte) ([]roles.NodeID, error) {
	s, err := secrets.ParseSealed(secret)
	var to []roles.NodeID
	for _, id := range s.To {
		to = append(to, roles.NodeID(id))
	}
	return to, err
}

func (proofs) HasSignedMerge(e roles.Merge, id roles.NodeID) bool { return hasSignedMerge(e, id) }

// mergeContext provides domain separation for merge signatures.
const mergeContext = "muster site end 1"

func mergeSignedBytes(e roles.Merge) []byte { return identity.SignedFields(e.Site, e.Into) }

// hasSignedMerge reports whether e has a valid signature of node id.
func hasSignedMerge(e roles.Merge, id roles.NodeID) bool {
	signature, ok := e.Signatures[id]
	node, err := peer.Decode(string(id))
	return ok && err == nil && identity.Verify(node, mergeContext, mergeSignedBytes(e), signature) == nil
}
