package relay

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/p2p/roster"
)

const (
	// keysPerPart keeps a part of a roster within maxMessageSize, so that a relay reads no large message from anybody.
	keysPerPart      = 200
	maxParallelParts = 8
)

// SendRoster merges r into a relay's roster. It fails with [ErrNotAdmin] if r has news and c.Key is not one of the
// relay's admins. After any error, the relay may have a part of r.
func (c Client) SendRoster(ctx context.Context, spec string, r roster.Roster) (roster.Outcome, error) {
	return c.sendParts(ctx, spec, opRoster, r)
}

// CompareRoster returns what [Client.SendRoster] would, but changes nothing. Any key may ask.
func (c Client) CompareRoster(ctx context.Context, spec string, r roster.Roster) (roster.Outcome, error) {
	return c.sendParts(ctx, spec, opCompare, r)
}

func (c Client) sendParts(ctx context.Context, spec string, op operation, r roster.Roster) (all roster.Outcome, _ error) {
	parts := r.Split(keysPerPart)
	replies := make([]reply, len(parts))
	var group errgroup.Group
	group.SetLimit(maxParallelParts)
	for i, part := range parts {
		group.Go(func() error {
			text, err := json.Marshal(part)
			if err == nil {
				replies[i], err = c.query(ctx, spec, hello{Op: op, Roster: text})
			}
			return err
		})
		// The last part goes alone, because the sender may not be an admin afterwards.
		if i >= len(parts)-2 {
			if err := group.Wait(); err != nil {
				return all, err
			}
		}
	}
	for _, r := range replies {
		all.HasNews = all.HasNews || r.Roster.HasNews
		all.Old = append(all.Old, r.Roster.Old...)
	}
	return all, nil
}

// serveRoster answers opRoster and opCompare.
func (s *Server) serveRoster(c *conn, h hello) error {
	var update roster.Roster
	if json.Unmarshal(h.Roster, &update) != nil {
		return ErrInvalid
	}
	index := s.roster.Load()
	if h.Op == opRoster && index.IsAdmin(h.ID) {
		outcome, err := s.mergeRoster(h.ID, update)
		if err != nil {
			return err
		}
		return c.send(reply{Roster: outcome})
	}
	_, outcome := index.Merge(update)
	if h.Op == opRoster && outcome.HasNews {
		return ErrNotAdmin
	}
	return c.send(reply{Roster: outcome})
}

// mergeRoster applies an admin's update. It takes effect even if it cannot be stored, because it may deny a thief.
func (s *Server) mergeRoster(admin peer.ID, update roster.Roster) (outcome roster.Outcome, _ error) {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	if !s.roster.Load().IsAdmin(admin) { // replaced during the wait
		return outcome, ErrNotAdmin
	}
	if s.state.Roster, outcome = s.roster.Load().Merge(update); !outcome.HasNews && !s.isUnsaved {
		return outcome, nil
	}
	index := roster.NewIndex(s.state.Roster)
	s.roster.Store(index)
	s.dropUnlisted()
	err := errors.Join(s.stateFile.WriteJSON(s.state), s.witness.SetRoster(index))
	s.isUnsaved = err != nil
	if err != nil {
		s.log.Error("failed to store the roster", "error", err)
		return outcome, ErrStorage
	}
	s.log.Info("updated the roster", "peer", admin.String(), "entries", len(s.state.Roster.Sites))
	return outcome, nil
}

// dropUnlisted disconnects the users and machines that the roster no longer admits, and updates the accounts of the
// others.
func (s *Server) dropUnlisted() {
	s.mu.Lock()
	defer s.mu.Unlock()
	index := s.roster.Load()
	for c, key := range s.clients {
		if index.IsDenied(key) {
			s.tasks.Go(func() { _ = c.Close() }) // closing TLS blocks for seconds if the client does not read
		}
	}
	for id, all := range s.machines {
		for _, m := range all {
			s.readmit(id, m)
		}
	}
}

// readmit closes a machine's session unless the roster still admits it, with its tag. The caller holds s.mu.
func (s *Server) readmit(id peer.ID, m *machine) {
	index := s.roster.Load()
	current, _ := index.TokenAccount(m.account.Site)
	_, isPinned := index.Pinned(id)
	// The machine has proved this token, and may have a newer one that the roster lacks.
	hasProvedToken := current == m.account && !isPinned && !index.IsDenied(id)
	if hasProvedToken && !index.IsForgedTag(m.account, id, m.registration.Tag, m.registration.Proof) {
		return
	}
	if account, _, isAdmitted := admitMachine(index, id, m.registration); isAdmitted {
		m.account = account
		return
	}
	m.registration = Registration{}              // nobody can list or call it while it closes
	s.tasks.Go(func() { _ = m.session.Close() }) // never fails
}

// admitMachine returns a machine's account, and the node that it is, or whose rescue key it has.
func admitMachine(index *roster.Index, id peer.ID, r Registration) (_ roster.Account, node peer.ID, ok bool) {
	for _, node := range index.PinnedWithShortID(rescueShortID(r.Tag)) {
		if _, isRescue := FindRescue([]Machine{{ID: id, Tag: r.Tag}}, node); isRescue {
			account, _ := index.Pinned(node)
			return account, node, true
		}
	}
	account, ok := index.Admit(id, r.Tag, r.Proof)
	return account, id, ok && !index.IsForgedTag(account, id, r.Tag, r.Proof)
}

// admit records whose connection c is until release is called. It fails if the key is denied.
func (s *Server) admit(c *conn, key peer.ID) (release func(), _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.roster.Load().IsDenied(key) {
		return nil, ErrDenied
	}
	s.clients[c] = key
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.clients, c)
	}, nil
}

// deniedAmong returns those of keys that the relay denies.
func (s *Server) deniedAmong(keys []peer.ID) []peer.ID {
	return slices.DeleteFunc(keys, func(key peer.ID) bool { return !s.roster.Load().IsDenied(key) })
}
