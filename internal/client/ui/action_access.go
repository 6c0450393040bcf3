package ui

import (
	"context"
	"errors"
	"slices"

	"github.com/muster-edge/muster/api"
)

func previewRotateToken(context.Context, *Server, actionRequest) (preview, error) {
	return preview{
		Title: "Replace the token",
		Effects: []string{
			"whoever has the old token can no longer join; the members have the new one by themselves",
			"the new token has to go into disk images, site files and relays that are to let machines in",
		},
		ConfirmLabel: "Replace it",
	}, nil
}

func rotateToken(ctx context.Context, s *Server, a actionRequest) (string, error) {
	_, err := callMaster(ctx, s, a.siteState, api.RotateToken, nil)
	return "the site has a new token", err
}

// user returns the user that the form selects.
func (a actionRequest) user() (api.User, error) {
	i := slices.IndexFunc(a.Users, func(user api.User) bool { return user.ID == a.Form.Get("operator") })
	if i < 0 {
		return api.User{}, errors.New("the site knows no such operator any more")
	}
	return a.Users[i], nil
}

func previewRemoveUser(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	user, err := a.user()
	return preview{
		Title: "Let " + user.Name + " ask no more",
		Effects: []string{
			"the site refuses the key from now on, on every machine that hears of it",
			"a page that is open there says so within seconds",
		},
		ConfirmLabel: "Take the key out",
	}, err
}

func removeUser(ctx context.Context, s *Server, a actionRequest) (string, error) {
	user, err := a.user()
	if err != nil {
		return "", err
	}
	_, err = callMaster(ctx, s, a.siteState, api.RemoveUser, user.ID)
	return "the site does not answer " + user.Name + " any more", err
}
