package unlock

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
)

// Answer says which machines this one answers from now on. It drops all others, and tells the machines on its link so.
// A machine that nobody answers any more cannot open its disk, wherever it is.
func (l *Lock) Answer(machines []Identity) error {
	self := l.Identity().id()
	known := l.secrets.knowAll(self, machines)
	if len(known) > maxAnswered {
		return fmt.Errorf("answer %d machines: %d are the most", len(known), maxAnswered)
	}
	return l.change(func(f *file) error {
		f.Dropped, f.Answered = f.drop(known), nil
		for _, m := range known {
			f.Answered = append(f.Answered, m.Identity)
		}
		return nil
	})
}

// SetNeighbours says whose help the disk needs from now on: that of any one of these machines. Each gets a new share that
// only it can read, so nobody who had one before is of use any more. Nothing changes if they are the same machines.
//
// The new lock is tried before it is kept: one of the machines has to give its share back before ctx ends. Else the error
// is ErrNobodyAnswered, and the disk opens as before.
//
// A lock has at most 64 neighbours. Those that it already has keep their place, and the others get the remaining places
// in the order given.
//
// With no machines the chip alone opens the disk again. That is less protection, so only the owner decides it.
func (l *Lock) SetNeighbours(ctx context.Context, diskKey []byte, machines []Identity) error {
	self := l.Identity().id()
	return l.change(func(f *file) error {
		chosen := l.choose(*f, machines)
		if !bytes.Equal(f.DiskKeySum, sum(diskKey)) {
			return ErrOtherKey
		}
		if slices.EqualFunc(f.Neighbours, chosen, func(n neighbour, m machine) bool { return n.id() == m.id }) {
			return nil
		}
		var share []byte
		f.Neighbours, f.ShareSum = nil, nil
		if len(chosen) > 0 {
			share = random()
			f.ShareSum = sum(share)
		}
		for _, m := range chosen {
			to, err := m.sealer()
			if err != nil {
				return err
			}
			sealed, err := sealShare(to, purpose(kept, self, m.id), share)
			if err != nil {
				return err
			}
			f.Neighbours = append(f.Neighbours, neighbour{Identity: m.Identity, Share: sealed})
		}
		var err error
		if f.DiskKey, err = l.secrets.lockKey(diskKey, share); err != nil {
			return err
		}
		_, err = l.key(ctx, *f)
		return err
	})
}

// Present returns the IDs of those machines that answer on a link now, once all have answered or ctx ends. They answer if
// their own locks say so (Lock.Answer).
func (l *Lock) Present(ctx context.Context, machines []Identity) ([]string, error) {
	a, err := l.greet(ctx, machines)
	if err != nil {
		return nil, err
	}
	return a.answered(), nil
}

// greet asks who is there, and for nothing else.
func (l *Lock) greet(ctx context.Context, machines []Identity) (*asking, error) {
	self := l.Identity().id()
	var greeted []*candidate
	for _, m := range l.secrets.knowAll(self, machines) {
		greeted = append(greeted, &candidate{machine: m})
	}
	a, err := newAsking(self, greeted, l.links)
	if err == nil {
		err = l.converse(a, ctx)
	}
	if err != nil && !errors.Is(err, ErrNobodyAnswered) {
		return nil, fmt.Errorf("see who is on the same link: %w", err)
	}
	return a, nil
}

// asking is for the share of a lock that has neighbours.
func (l *Lock) asking(f file) (*asking, error) {
	var neighbours []*candidate
	for _, n := range f.Neighbours {
		if m, err := l.secrets.know(n.Identity); err == nil && len(n.Share) == sealedSize {
			neighbours = append(neighbours, &candidate{machine: m, kept: n.Share})
		}
	}
	a, err := newAsking(f.Identity.id(), neighbours, l.links)
	if err != nil {
		return nil, err
	}
	a.shareSum = f.ShareSum
	a.sign = func(digest [32]byte) ([]byte, error) { return l.chip.sign(f.Signer, digest) }
	return a, nil
}

// choose returns the next neighbours of f, sorted by ID. Nothing that a machine controls, such as its keys, may
// decide who gets a place: an attacker would generate identities that displace the real machines.
func (l *Lock) choose(f file, offered []Identity) []machine {
	var current, added []Identity
	for _, m := range offered {
		if slices.ContainsFunc(f.Neighbours, func(n neighbour) bool { return n.Equal(m) }) {
			current = append(current, m)
		} else {
			added = append(added, m)
		}
	}
	var chosen []machine
	seen := map[id]bool{f.Identity.id(): true}
	for _, candidate := range slices.Concat(current, added) {
		if len(chosen) == maxNeighbours {
			break
		}
		if m, err := l.secrets.know(candidate); err == nil && !seen[m.id] {
			seen[m.id] = true
			chosen = append(chosen, m)
		}
	}
	return inOrder(chosen)
}
