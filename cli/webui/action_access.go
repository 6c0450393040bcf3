package webui

import (
	"context"
	"errors"
	"slices"

	"github.com/muster-edge/muster/api"
)

func previewRotateToken(context.Context, *Server, actionRequest) (preview, error) {
	return preview{
		Title: "Rotate the network token",
		Effects: []string{
			"the old token no longer admits new machines; existing nodes receive the new token automatically",
			"update the token in the disk images, site files and relays that new machines use to join",
		},
		ConfirmLabel: "Rotate token",
	}, nil
}

func rotateToken(ctx context.Context, s *Server, a actionRequest) (string, error) {
	_, err := callMaster(ctx, s, a.siteState, api.RotateToken, nil)
	return "the network token was rotated", err
}

// user returns the user that the form selects.
func (a actionRequest) user() (api.User, error) {
	i := slices.IndexFunc(a.Users, func(user api.User) bool { return user.ID == a.Form.Get("user") })
	if i < 0 {
		return api.User{}, errors.New("this user no longer exists")
	}
	return a.Users[i], nil
}

func previewRemoveUser(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	user, err := a.user()
	return preview{
		Title: "Remove user " + user.Name,
		Effects: []string{
			"each node rejects the user's key as soon as it receives the change",
			"the user's open web UI sessions lose access within seconds",
			"SSH logins, the token and exported kubeconfigs stay valid; see `muster user list`",
		},
		ConfirmLabel: "Remove user",
	}, err
}

func removeUser(ctx context.Context, s *Server, a actionRequest) (string, error) {
	user, err := a.user()
	if err != nil {
		return "", err
	}
	_, err = callMaster(ctx, s, a.siteState, api.RemoveUser, user.ID)
	return "removed user " + user.Name, err
}
