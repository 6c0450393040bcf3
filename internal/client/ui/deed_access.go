package ui

import (
	"context"
	"errors"
	"slices"

	"github.com/muster-edge/muster/api"
)

func proposeRotation(context.Context, *Server, asked) (proposal, error) {
	return proposal{
		What: "Replace the token",
		Effects: []string{
			"whoever has the old token can no longer join; the members have the new one by themselves",
			"the new token has to go into disk images, site files and relays that are to let machines in",
		},
		Do: "Replace it",
	}, nil
}

func rotate(ctx context.Context, s *Server, a asked) (string, error) {
	_, err := askMaster(ctx, s, a.seen, api.RotateToken, nil)
	return "the site has a new token", err
}

// operator is the one that somebody means.
func (a asked) operator() (api.Operator, error) {
	i := slices.IndexFunc(a.Operators, func(o api.Operator) bool { return o.ID == a.Form.Get("operator") })
	if i < 0 {
		return api.Operator{}, errors.New("the site knows no such operator any more")
	}
	return a.Operators[i], nil
}

func proposeDismissal(_ context.Context, _ *Server, a asked) (proposal, error) {
	o, err := a.operator()
	return proposal{
		What: "Let " + o.Name + " ask no more",
		Effects: []string{
			"the site refuses the key from now on, on every machine that hears of it",
			"a page that is open there says so within seconds",
		},
		Do: "Take the key out",
	}, err
}

func dismiss(ctx context.Context, s *Server, a asked) (string, error) {
	o, err := a.operator()
	if err != nil {
		return "", err
	}
	_, err = askMaster(ctx, s, a.seen, api.RemoveOperator, o.ID)
	return "the site does not answer " + o.Name + " any more", err
}
