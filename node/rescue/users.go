package rescue

import (
	"errors"
	"io/fs"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

// userList holds the users of the rescue file. It is safe for concurrent use.
type userList struct {
	oem string

	mu    sync.Mutex
	users map[roles.NodeID]User
}

// reload reads the file again. A deleted file has no users. An unreadable one changes nothing, because a failing disk
// must not end the repair.
func (l *userList) reload() {
	f, err := Read(l.oem)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.users = f.Users
}

// LookupUser implements [access.Users].
func (l *userList) LookupUser(id roles.NodeID) (roles.User, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	user, known := l.users[id]
	return roles.User{Name: user.Name, Level: user.Role}, known
}

func (l *userList) membershipStatus(id peer.ID) identity.MembershipStatus {
	if _, known := l.LookupUser(roles.NodeID(id.String())); known {
		return identity.StatusUser
	}
	return identity.StatusUnknown
}

func (l *userList) keys() (all []peer.ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for user := range l.users {
		if id, ok := identity.Parse(string(user)); ok {
			all = append(all, id)
		}
	}
	return all
}
