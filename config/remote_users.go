package config

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/config/tree"
)

// RemoteUser is an entry of p2p.users. Key is the public key that `muster login` prints.
type RemoteUser struct{ Name, Role, Key string }

// RemoteUsers is the value of p2p.users. It is nil if the key is omitted, which is not the same as an empty list.
type RemoteUsers []RemoteUser

// maxRemoteUsers is roles.MaxUsers.
const maxRemoteUsers = 64

var (
	remoteUserName  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?$`)
	remoteUserRoles = []string{"viewer", "operator", "admin"}
)

func (d *decoder) decodeRemoteUsers(key string, n *tree.Node) RemoteUsers {
	if n.Kind != tree.List || len(n.Items) > maxRemoteUsers {
		d.Errorf(n.Origin, key, "must be a list of at most %d users", maxRemoteUsers)
		return nil
	}
	all := RemoteUsers{}
	for i, item := range n.Items {
		path := fmt.Sprintf("%s[%d]", key, i)
		name := item.Get("name")
		role := item.Get("role")
		id := item.Get("key")
		if slices.Contains([]*tree.Node{name, role, id}, nil) || len(item.Entries) != 3 {
			d.Errorf(item.Origin, path, "must be a map with exactly the keys name, role and key")
			continue
		}
		switch decoded, err := peer.Decode(id.Text); {
		case len(name.Text) > maxLabel || !remoteUserName.MatchString(name.Text) || name.Text == "root":
			d.Errorf(name.Origin, path+".name", "must be lower-case letters, digits and inner hyphens, and not root")
		case !slices.Contains(remoteUserRoles, role.Text):
			d.Errorf(role.Origin, path+".role", "must be %s", formatChoices(remoteUserRoles))
		case err != nil || decoded.String() != id.Text:
			d.Errorf(id.Origin, path+".key", "must be the key that `muster login` prints")
		case slices.ContainsFunc(all, func(u RemoteUser) bool { return u.Key == id.Text }):
			d.Errorf(id.Origin, path+".key", "is listed twice; keep the entry with the role that you want")
		default:
			all = append(all, RemoteUser{Name: name.Text, Role: role.Text, Key: id.Text})
		}
	}
	return all
}

// Strings describes each user.
func (users RemoteUsers) Strings() []string {
	all := []string{}
	for _, u := range users {
		all = append(all, fmt.Sprintf("%s (%s, %s)", u.Name, u.Role, u.Key))
	}
	return all
}
