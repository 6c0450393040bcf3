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
	// maxDropped is how many a machine remembers, the newest ones. They fit into one packet.
	maxDropped = 32
	// hearTime is for the other machines of the link to answer. It is used up only when a member is off, or
	// on another link.
	hearTime = time.Second
	// heardAge is how long their answers count, so that a site which starts at once waits for them once.
	heardAge = 30 * time.Second
)

// drop returns whom a machine has dropped, the newest last, once it answers the machines of now.
func (f file) drop(now []machine) [][]byte {
	answered := map[string]bool{}
	for _, m := range now {
		answered[string(m.id[:])] = true
	}
	dropped := slices.Clone(f.Dropped)
	for _, before := range f.Answered {
		id := before.id()
		dropped = append(dropped, id[:])
	}
	dropped = slices.DeleteFunc(dropped, func(id []byte) bool { return answered[string(id)] })
	if len(dropped) == 0 {
		return nil // as a file without any is read
	}
	return dropped[max(0, len(dropped)-maxDropped):]
}

// heard is what the other machines of the link said last. It is never written down: a machine that lies keeps others
// locked only while it is on the link, as anybody can who disturbs a network.
type heard struct {
	mu      sync.Mutex
	at      time.Time
	dropped []id
}

// help is answer, but gives no share to a machine that another one on the link has dropped.
func (l *Lock) help(ctx context.Context, packet []byte) (reply []byte, helped string) {
	reply, helped = l.answer(packet)
	if m, _ := decode(reply); m.kind != kindShare {
		return reply, helped
	}
	ask, _ := decode(packet) // it was answered
	if dropped, err := l.droppedByOthers(ctx); err != nil || slices.Contains(dropped, ask.from) {
		return nil, "" // the machine asks again, and asks others
	}
	return reply, helped
}

// droppedByOthers greets all whom this machine answers, unless it has just done so.
func (l *Lock) droppedByOthers(ctx context.Context) ([]id, error) {
	l.heard.mu.Lock()
	defer l.heard.mu.Unlock()
	if time.Since(l.heard.at) < heardAge {
		return l.heard.dropped, nil
	}
	some, cancel := context.WithTimeout(ctx, hearTime)
	defer cancel()
	a, err := l.greet(some, l.current().Answered)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil { // not all had their time
		return nil, err
	}
	l.heard.at, l.heard.dropped = time.Now(), nil
	for _, c := range a.neighbours {
		l.heard.dropped = append(l.heard.dropped, c.dropped...)
	}
	return l.heard.dropped, nil
}
