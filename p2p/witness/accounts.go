package witness

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/roster"
)

const (
	// Quota limits the enrolments and vote states of one [roster.Account]. Two masters need four.
	Quota = 32
	// abandonedAfter is how long a claim must be unused before a full account reuses it. A site leaves claims behind if
	// it is rebuilt, or retires a vote while the witness is unreachable. It uses the others at least every hour.
	abandonedAfter = 3 * time.Hour
	// maxMasters limits the masters that an enrolment names.
	maxMasters = 8
)

// Enrolment is a witness's response to [Client.Enrol].
type Enrolment struct {
	// Incarnation tells this installation of the witness from others with the same key, which may still be running.
	// A vote state is used only at the incarnation that created it, so no two servers ever act as the same voter.
	Incarnation string `json:"incarnation"`
	// Missing are the masters that have not enrolled with it. It creates no vote state until there are none.
	Missing []peer.ID `json:"missing,omitempty"`
}

// enrolRequest names a site's masters. Tag and Proof are for [roster.Index.Admit].
type enrolRequest struct {
	Masters []peer.ID `json:"masters,omitempty"`
	Tag     string    `json:"tag"`
	Proof   []byte    `json:"proof"`
}

// Config describes a witness.
type Config struct {
	// Dir holds the state of one incarnation.
	Dir         string
	Key         *identity.Identity
	Incarnation string
	Roster      *roster.Index
	Log         *slog.Logger
}

// Open opens or creates a witness.
func Open(cfg Config) (*Server, error) {
	repairs := repair.Journal{Dir: cfg.Dir}
	votes, err := OpenVoteStore(cfg.Dir, time.Now, repairs)
	if err != nil {
		return nil, err
	}
	claims, err := openClaimStore(cfg.Dir, repairs)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open claims: %w", err), votes.Close())
	}
	for _, r := range repairs.Recent() {
		cfg.Log.Warn("a damaged file was restored from its copy; check the disk", "error", r.Cause)
	}
	s := &Server{cfg: cfg, votes: votes, claims: claims}
	if err := s.SetRoster(cfg.Roster); err != nil {
		cfg.Log.Error("failed to write witness state", "error", err)
	}
	return s, nil
}

// SetRoster changes whom a witness serves, even if it then fails to delete the state of removed sites and
// the enrolments of denied nodes.
func (s *Server) SetRoster(index *roster.Index) (err error) {
	s.roster.Store(index)
	s.writing.Lock()
	defer s.writing.Unlock()
	for _, c := range s.claims.filter(func(claim) bool { return true }) {
		_, isListed := index.TokenAccount(c.Account.Site)
		// The other master still needs a vote state that a denied one has created.
		isRevoked := c.Kind == kindEnrolment && index.IsDenied(c.Owner)
		if !isListed || isRevoked {
			err = errors.Join(err, s.delete(c.name))
		}
	}
	return err
}

func (s *Server) handle(req wireRequest) (any, error) {
	isVoting := req.Request != nil || req.VIP != nil
	if (isVoting || req.Create) && req.Incarnation != s.cfg.Incarnation {
		return nil, ErrNotFound
	}
	account, err := s.admit(req)
	if err != nil {
		return nil, err
	}
	if isVoting {
		return s.vote(req, account)
	}
	queue, _ := s.queues.LoadOrStore(account, new(sync.Mutex))
	queue.(*sync.Mutex).Lock()
	defer queue.(*sync.Mutex).Unlock()
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.change(req)
}

// vote handles a request to an existing vote state.
func (s *Server) vote(req wireRequest, account roster.Account) (any, error) {
	if err := s.authorize(req, account); err != nil {
		return nil, err
	}
	if req.VIP != nil {
		return s.votes.LeaseVIP(req.name(), req.Node.String(), *req.VIP)
	}
	req.Request.From = req.Node.String()
	return s.votes.Apply(req.name(), *req.Request)
}

// change handles a request that may change claims. The caller holds s.writing.
func (s *Server) change(req wireRequest) (any, error) {
	// The roster may have changed during the wait. If it changes again, the claim must get the earlier token.
	index := s.roster.Load()
	account, err := s.admit(req)
	if err != nil {
		return nil, err
	}
	tokenAccount, isListed := index.TokenAccount(account.Site)
	if !isListed {
		return nil, errUnlisted
	}
	c := claim{name: req.name(), Owner: req.Node, Account: tokenAccount, usedAt: time.Now()}
	if req.Enrol != nil {
		return s.enrol(c, req.Enrol.Masters)
	}
	switch err := s.authorize(req, account); {
	case err != nil && !errors.Is(err, ErrNotFound):
		return nil, err
	case req.Create:
		return Response{}, s.createVote(c, req.Credential)
	case req.Delete:
		return Response{}, s.delete(c.name)
	}
	return Response{}, nil
}

// admit returns the account of a request's sender. An enrolment lasts until the roster has another token, and extends
// to the masters that it names. So a witness that no admin can reach still serves its site after a rotation, and its
// spares.
func (s *Server) admit(req wireRequest) (roster.Account, error) {
	index := s.roster.Load()
	if index.IsDenied(req.Node) {
		return roster.Account{}, errDenied
	}
	own, isEnrolled := s.claims.use(req.Node.String())
	if account, isPinned := index.Pinned(req.Node); isPinned {
		return account, nil
	}
	if req.Enrol != nil {
		if account, hasToken := index.Admit(req.Node, req.Enrol.Tag, req.Enrol.Proof); hasToken {
			return account, nil
		}
	}
	if current, _ := index.TokenAccount(own.Account.Site); isEnrolled && current == own.Account {
		return current, nil
	}
	namesNode := func(c claim) bool { return c.Kind == kindEnrolment && slices.Contains(c.Masters, req.Node) }
	for _, c := range s.claims.filter(namesNode) {
		current, isListed := index.TokenAccount(c.Account.Site)
		isCurrent := c.quotaAccount(index).IsPinned() || c.Account == current
		if isListed && isCurrent && !index.IsDenied(c.Owner) {
			return current, nil
		}
	}
	return roster.Account{}, errUnlisted
}

// authorize checks that an admitted node may use the state that its credential names. A vote state serves only its two
// masters.
func (s *Server) authorize(req wireRequest, account roster.Account) error {
	c, exists := s.claims.use(req.name())
	if !exists {
		return ErrNotFound
	}
	if !req.belongsToMaster() || c.Account.Site != account.Site {
		return errNotMaster
	}
	return nil
}

func (s *Server) enrol(own claim, masters []peer.ID) (Enrolment, error) {
	own.name = own.Owner.String()
	own.Kind = kindEnrolment
	old, _ := s.claims.use(own.name)
	own.Masters = masters
	if len(masters) == 0 {
		own.Masters = old.Masters
	}
	if err := s.save(own); err != nil {
		return Enrolment{}, err
	}
	return Enrolment{Incarnation: s.cfg.Incarnation, Missing: s.missing(own)}, nil
}

// missing returns the masters that a claim names, and that have not enrolled.
func (s *Server) missing(c claim) []peer.ID {
	return slices.DeleteFunc(slices.Clone(c.Masters), func(master peer.ID) bool {
		other, _ := s.claims.use(master.String())
		return other.Account.Site == c.Account.Site
	})
}

func (s *Server) createVote(c claim, credential Credential) error {
	c.Kind = kindVote
	c.Masters = credential.Masters
	switch {
	case !credential.belongsToMaster():
		return errNotMaster
	case len(s.missing(c)) > 0:
		return errNotEnrolled
	}
	if err := s.save(c); err != nil {
		return err
	}
	return s.votes.Create(c.name, [2]string{c.Masters[0].String(), c.Masters[1].String()})
}

// save adds or updates a claim within its account's quota.
func (s *Server) save(c claim) error {
	old, _ := s.claims.use(c.name)
	isUnchanged := old.Owner == c.Owner && old.Account == c.Account && slices.Equal(old.Masters, c.Masters)
	if isUnchanged {
		return nil
	}
	index := s.roster.Load()
	account := c.quotaAccount(index)
	others := s.claims.filter(func(other claim) bool { return other.name != c.name && other.quotaAccount(index) == account })
	if len(others) >= Quota {
		if time.Since(others[0].usedAt) < abandonedAfter {
			return ErrFull
		}
		if err := s.delete(others[0].name); err != nil {
			return err
		}
	}
	return s.claims.put(c)
}

// delete removes a claim last, so that an interruption leaves nothing outside a quota.
func (s *Server) delete(name string) error {
	if err := s.votes.Delete(name); err != nil {
		return err
	}
	return s.claims.delete(name)
}
