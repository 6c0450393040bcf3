package commands

import (
	"context"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// RotateToken replaces the site's token and returns the new one.
func (o *Commands) RotateToken(ctx context.Context, _ api.None) (string, error) {
	s, err := o.master("replace the site's token")
	if err != nil {
		return "", err
	}
	txn, token, err := o.rotate(s.View, decisions.Txn{}, member.TokenRecipients(s.View))
	if err != nil {
		return "", err
	}
	if err := o.propose(ctx, txn); err != nil {
		return "", fmt.Errorf("replace the site's token: %w", err)
	}
	return token, nil
}

// Token returns the token by which newcomers are let in now.
func (o *Commands) Token(context.Context, api.None) (string, error) {
	s, err := o.master("show the site's token")
	if err != nil {
		return "", err
	}
	t, err := o.presentTokens(s.View)
	return t.Present, err
}

// presentTokens are the site's by its decisions; where none was replaced yet, the
// one that this node was configured with.
func (o *Commands) presentTokens(view decisions.View) (network.Tokens, error) {
	if t, ok, err := network.ReadTokens(o.Secrets, view); err != nil || ok {
		return t, err
	}
	if epoch := roles.EnrolmentEpoch(view); epoch > 0 {
		return network.Tokens{},
			fmt.Errorf("the token of enrolment epoch %d has not been sealed to this node yet: try again shortly", epoch)
	}
	t := o.Tokens.Now()
	t.Epoch = 0 // an override may be of an earlier site of these machines
	return t, nil
}

// rotate adds the next enrolment epoch to a transaction.
func (o *Commands) rotate(view decisions.View, txn decisions.Txn, to []peer.ID) (decisions.Txn, string, error) {
	old, err := o.presentTokens(view)
	if err != nil {
		return txn, "", err
	}
	record, _, err := roles.Read[roles.Enrolment](view, roles.KeyEnrolment)
	if err != nil {
		return txn, "", err
	}
	old.Epoch = record.Value.Epoch
	next, err := old.Next()
	if err != nil {
		return txn, "", err
	}
	secret, err := next.Encode()
	if err != nil {
		return txn, "", err
	}
	if txn, err = member.AddSecret(view, txn, roles.SecretNetworkToken, secret, to); err != nil {
		return txn, "", err
	}
	record.Value.Epoch = next.Epoch
	value, err := record.Encode()
	if err != nil {
		return txn, "", err
	}
	return txn.If(roles.KeyEnrolment, record.Index).Set(roles.KeyEnrolment, value), next.Present, nil
}
