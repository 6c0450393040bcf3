package commands

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// RotateToken replaces the site's token and returns the new one.
func (c *Commands) RotateToken(ctx context.Context, _ api.Empty) (string, error) {
	return c.rotateToken(ctx, "")
}

// RotateTokenOnce replaces the site's token, unless the last named rotation has the same name.
func (c *Commands) RotateTokenOnce(ctx context.Context, name string) (rotated bool, err error) {
	if !roles.IsLabel(name) {
		return false, api.UsageError(fmt.Errorf("invalid name %.64q: use lower-case letters, digits and inner hyphens", name))
	}
	token, err := c.rotateToken(ctx, name)
	return token != "", err
}

// rotateToken returns the new token, or "" if the rotation has a name and was done before.
func (c *Commands) rotateToken(ctx context.Context, name string) (string, error) {
	s, err := c.requireMaster("rotate the site's token")
	if err != nil {
		return "", err
	}
	last, _, err := roles.Read[roles.Enrolment](s.View, roles.KeyEnrolment)
	if err != nil || (name != "" && last.Value.Rotation == name) {
		return "", err
	}
	txn, token, err := c.addTokenRotation(s.View, decisions.Txn{}, member.TokenRecipients(s.View), name)
	if err != nil {
		return "", err
	}
	if err := c.propose(ctx, txn); err != nil {
		return "", fmt.Errorf("rotate the site's token: %w", err)
	}
	return token, nil
}

// Token returns the token that currently admits new nodes.
func (c *Commands) Token(context.Context, api.Empty) (string, error) {
	s, err := c.requireMaster("show the site's token")
	if err != nil {
		return "", err
	}
	t, err := c.currentTokens(s.View)
	return t.Current, err
}

// currentTokens returns the tokens in the ledger, or this node's configured token if it was never rotated.
func (c *Commands) currentTokens(view decisions.View) (network.Tokens, error) {
	if t, ok, err := network.ReadTokens(c.Secrets, view); err != nil || ok {
		return t, err
	}
	if epoch := roles.EnrolmentEpoch(view); epoch > 0 {
		return network.Tokens{},
			fmt.Errorf("the token of enrolment epoch %d has not been encrypted for this node yet; try again shortly", epoch)
	}
	t := c.Tokens.Tokens()
	t.Epoch = 0 // an override may come from an earlier site of these machines
	return t, nil
}

// addTokenRotation adds the next enrolment epoch to a transaction. name may be empty.
func (c *Commands) addTokenRotation(
	view decisions.View, txn decisions.Txn, to []peer.ID, name string,
) (decisions.Txn, string, error) {
	old, err := c.currentTokens(view)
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
	record.Value.Epoch, record.Value.Rotation = next.Epoch, cmp.Or(name, record.Value.Rotation)
	record.Value.RotatedAt = time.Now().UTC().Truncate(time.Second)
	value, err := record.Encode()
	if err != nil {
		return txn, "", err
	}
	return txn.If(roles.KeyEnrolment, record.Index).Set(roles.KeyEnrolment, value), next.Current, nil
}
