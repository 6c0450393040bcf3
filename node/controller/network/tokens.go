package network

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

const (
	// TokenFile holds the token that replaced the configuration's, and those that
	// it replaced. It lies in the state directory and, where there is one, on the
	// OEM partition, which a reset keeps: the configuration still has the old
	// token, with which nobody is let in any more (history S20).
	TokenFile = "token.json"
	// maxTokenFileSize bounds it in bytes.
	maxTokenFileSize = 32 << 10
)

// Tokens is what a site's tokens are and were: in the ledger it is sealed to
// every member, on disk it is the override of the configuration's.
type Tokens struct {
	Version int    `json:"version"`
	Epoch   uint64 `json:"epoch"`
	Current string `json:"current"`
	// Previous are those replaced, newest first.
	Previous []string `json:"previous,omitempty"`
	// Overrides is, on disk, the public label of the configuration's token: after
	// more rotations than Previous holds it is what tells that this file replaces it.
	Overrides string `json:"overrides,omitempty"`
}

// ParseTokens reads a file or a secret. No error holds a piece of a token.
func ParseTokens(b []byte) (Tokens, error) {
	var t Tokens
	if len(b) > maxTokenFileSize {
		return Tokens{}, fmt.Errorf("tokens: %d bytes, at most %d are allowed", len(b), maxTokenFileSize)
	}
	if err := json.Unmarshal(b, &t); err != nil {
		return Tokens{}, errors.New("tokens: not the JSON that it should be")
	}
	if t.Version < 1 || len(t.Previous) > token.MaxPreviousNetworks {
		return Tokens{}, fmt.Errorf("tokens: version %d with %d former tokens, want version 1 and at most %d",
			t.Version, len(t.Previous), token.MaxPreviousNetworks)
	}
	_, err := t.Networks("")
	return t, err
}

// Networks derives what the mesh needs of them.
func (t Tokens) Networks(networkID string) (token.Networks, error) {
	present, err := token.Parse(t.Current)
	if err != nil {
		return token.Networks{}, fmt.Errorf("present token: %w", err)
	}
	n := token.Networks{Epoch: t.Epoch, Current: present.Network(networkID)}
	for i, line := range t.Previous {
		former, err := token.Parse(line)
		if err != nil {
			return token.Networks{}, fmt.Errorf("former token %d: %w", i+1, err)
		}
		n.Previous = append(n.Previous, former.Network(networkID))
	}
	return n, nil
}

// Next replaces the present token by another, of the same name and bootstrap
// addresses.
func (t Tokens) Next() (Tokens, error) {
	old, err := token.Parse(t.Current)
	if err != nil {
		return Tokens{}, fmt.Errorf("replace the token: %w", err)
	}
	line, err := token.Generate(token.Options{Name: old.Name(), Bootstrap: old.Network("").Bootstrap()})
	if err != nil {
		return Tokens{}, fmt.Errorf("replace the token: %w", err)
	}
	former := append([]string{t.Current}, t.Previous...)
	return Tokens{
		Version: 1, Epoch: t.Epoch + 1, Current: line.Encode(),
		Previous: former[:min(len(former), token.MaxPreviousNetworks)],
	}, nil
}

// contains reports whether a token is the present one or one of those replaced.
func (t Tokens) contains(tok token.Token) bool {
	n, err := t.Networks("")
	if err != nil {
		return false
	}
	own := tok.Network("")
	return n.Current.Equal(own) || slices.ContainsFunc(n.Previous, own.Equal)
}

// Encode returns them as ParseTokens reads them.
func (t Tokens) Encode() ([]byte, error) { return json.Marshal(t) }

// String and its like keep tokens out of logs.
func (t Tokens) String() string   { return "[tokens]" }
func (t Tokens) GoString() string { return "[tokens]" }

// TokenStore is which tokens this node goes by, and where it keeps them.
type TokenStore struct {
	files      []string
	networkID  string
	configured token.Token

	mu             sync.Mutex
	current        Tokens
	hasForeignFile bool // a file holds another site's, of which this node may still be
}

// OpenTokenStore starts from the configuration's token, or from the one that replaced
// it while this node was a member. One on disk that has nothing to do with the
// configuration's is of another site, and a warning.
func OpenTokenStore(configured token.Token, networkID string, files ...string) (*TokenStore, condition.List) {
	var warnings condition.List
	s := &TokenStore{
		files: files, networkID: networkID, configured: configured,
		current: Tokens{Version: 1, Current: configured.Encode()},
	}
	for _, path := range files {
		raw, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		var stored Tokens
		if err == nil {
			stored, err = ParseTokens(raw)
		}
		switch {
		case err != nil:
			warnings = append(warnings, condition.TokenFileUnreadable.New("path", path, "error", err))
		case stored.Overrides != tokenLabel(configured) && !stored.contains(configured):
			s.hasForeignFile = true
			warnings = append(warnings, condition.TokenFileForeign.New("path", path))
		default:
			stored.Overrides = ""
			s.current = stored
			return s, warnings
		}
	}
	return s, warnings
}

func tokenLabel(t token.Token) string { return t.Network("").Label("token") }

// Tokens are those that this node goes by.
func (s *TokenStore) Tokens() Tokens {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// Name is what people call the network: the name in its token, or its network_id, which is the same for most.
func (s *TokenStore) Name() string { return cmp.Or(s.configured.Name(), s.networkID) }

// Networks are what the mesh needs of them. They cannot fail for what was parsed before it was kept.
func (s *TokenStore) Networks() token.Networks {
	n, err := s.Tokens().Networks(s.networkID)
	if err != nil {
		panic("network: a token that was read cannot be read again: " + err.Error())
	}
	return n
}

// Save makes t the tokens that this node goes by, on disk first.
func (s *TokenStore) Save(t Tokens) error {
	onDisk := t
	if !s.hasForeignFile || t.contains(s.configured) {
		onDisk.Overrides = tokenLabel(s.configured)
	}
	raw, err := onDisk.Encode()
	if err != nil {
		return err
	}
	var all error
	for i, path := range s.files {
		// The first is the state directory's and has to be there.
		if _, err := os.Stat(filepath.Dir(filepath.Dir(path))); i > 0 && err != nil {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			all = errors.Join(all, err)
			continue
		}
		all = errors.Join(all, durable.WriteFile(path, raw, 0o600))
	}
	s.mu.Lock()
	s.current = t
	s.mu.Unlock()
	if all != nil {
		return fmt.Errorf("keep the site's new token: %w", all)
	}
	return nil
}

// TokenRotation applies the site's current token. Admission and the discovery names change with it, but connections to
// members stay open.
type TokenRotation struct {
	controller.Env

	Tokens  *TokenStore
	Secrets Secrets
	// Mesh admits by the tokens, Discovery finds others by them.
	Mesh interface {
		Networks() token.Networks
		SetNetworks(token.Networks) error
	}
	Discovery interface{ SetNetworks(token.Networks) }

	saved bool // on disk, in this life
}

// Secrets opens what is sealed to this node; *member.Secrets does.
type Secrets interface {
	Open(view decisions.View, name string) (string, error)
}

// Info implements [controller.Controller].
func (*TokenRotation) Info() controller.Info {
	return controller.Info{
		Name: "token", Scope: controller.Member, Period: time.Minute, Input: controller.PartialSnapshot,
		Description: "Applies the site's current network token to admission and discovery.",
	}
}

// Reconcile implements [controller.Controller].
func (r *TokenRotation) Reconcile(_ context.Context, s *site.Snapshot) (condition.List, error) {
	decided, ok, err := ReadTokens(r.Secrets, s.View)
	if err != nil {
		return nil, err
	}
	if !ok {
		// A token that was replaced in another site of this machine, before a reset, is this one's first.
		if n := r.Mesh.Networks(); s.IsFounded() && roles.EnrolmentEpoch(s.View) == 0 && n.Epoch != 0 {
			n.Epoch = 0
			return nil, r.Mesh.SetNetworks(n)
		}
		return nil, nil
	}
	now := r.Tokens.Tokens()
	if now.Epoch == decided.Epoch && now.Current == decided.Current && r.saved {
		return nil, nil
	}
	stored := r.Tokens.Save(decided)
	n := r.Tokens.Networks()
	if err := r.Mesh.SetNetworks(n); err != nil {
		return nil, err
	}
	r.Discovery.SetNetworks(n)
	if now.Current != decided.Current {
		r.Log.Info("the network token was replaced", "epoch", decided.Epoch)
		r.Event("token", "replaced", fmt.Sprintf("enrolment epoch %d", decided.Epoch))
	}
	r.saved = stored == nil
	return nil, stored
}

// ReadTokens returns the tokens that the site has decided on; ok is false while the first one still holds, or the
// secret has not been sealed to this node yet.
func ReadTokens(secrets Secrets, view decisions.View) (t Tokens, ok bool, err error) {
	secret, err := secrets.Open(view, roles.SecretNetworkToken)
	if err != nil || secret == "" {
		return Tokens{}, false, err
	}
	if t, err = ParseTokens([]byte(secret)); err != nil {
		return Tokens{}, false, fmt.Errorf("read the site's %w", err)
	}
	return t, true, nil
}
