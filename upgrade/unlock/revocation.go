package unlock

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A machine that was off when another one was revoked still has that one in its file, and starts long before its agent
// can hear of it. So every machine says in its answer to a hello whom it has dropped, and no machine gives a share away
// before it has greeted the others.

const (
	// maxRevoked is how many a machine remembers, the newest ones. They fit into one packet.
	maxRevoked = 32
	// revocationQueryTimeout is for the other machines of the link to answer. It is used up only when a member is off, or
	// on another link.
	revocationQueryTimeout = time.Second
	// revocationCacheTTL is how long their answers count, so that a site which starts at once waits for them once.
	revocationCacheTTL = 30 * time.Second
)

// revokedAfter returns whom a machine has dropped, the newest last, once it answers the machines of now.
func (f lockFile) revokedAfter(now []remote) [][]byte {
	answered := map[string]bool{}
	for _, m := range now {
		answered[string(m.id[:])] = true
	}
	revoked := slices.Clone(f.Revoked)
	for _, before := range f.Clients {
		id := before.id()
		revoked = append(revoked, id[:])
	}
	revoked = slices.DeleteFunc(revoked, func(id []byte) bool { return answered[string(id)] })
	if len(revoked) == 0 {
		return nil // as a file without any is read
	}
	return revoked[max(0, len(revoked)-maxRevoked):]
}

// revocationCache is what the other machines of the link said last. It is never written down: a machine that lies keeps others
// locked only while it is on the link, as anybody can who disturbs a network.
type revocationCache struct {
	mu        sync.Mutex
	updatedAt time.Time
	revoked   []id
}

// respondUnlessRevoked is respond, but gives no share to a machine that another one on the link has dropped.
func (l *Lock) respondUnlessRevoked(ctx context.Context, packet []byte) (reply []byte, servedID string) {
	reply, servedID = l.respond(packet)
	if m, _ := decode(reply); m.kind != kindShare {
		return reply, servedID
	}
	req, _ := decode(packet) // it was answered
	if revoked, err := l.revokedByPeers(ctx); err != nil || slices.Contains(revoked, req.from) {
		return nil, "" // the machine asks again, and asks others
	}
	return reply, servedID
}

// revokedByPeers greets all whom this machine answers, unless it has just done so.
func (l *Lock) revokedByPeers(ctx context.Context) ([]id, error) {
	l.revocations.mu.Lock()
	defer l.revocations.mu.Unlock()
	if time.Since(l.revocations.updatedAt) < revocationCacheTTL {
		return l.revocations.revoked, nil
	}
	some, cancel := context.WithTimeout(ctx, revocationQueryTimeout)
	defer cancel()
	a, err := l.discover(some, l.current().Clients)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil { // not all had their time
		return nil, err
	}
	l.revocations.updatedAt, l.revocations.revoked = time.Now(), nil
	for _, c := range a.peers {
		l.revocations.revoked = append(l.revocations.revoked, c.revoked...)
	}
	return l.revocations.revoked, nil
}
