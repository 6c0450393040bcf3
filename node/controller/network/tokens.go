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

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

const (
	// TokenFile holds the token that replaced the configured one, and its predecessors. It is stored in the state
	// directory and, if there is one, on the OEM partition, which survives a reset. After a reset, the configuration
	// still has the old token, which no longer admits any node.
	TokenFile = "token.json"
	// maxTokenFileSize is its size limit in bytes.
	maxTokenFileSize = 32 << 10
)

// Tokens holds a site's current and previous tokens. In the ledger it is sealed to every member. On disk it overrides
// the configured token.
type Tokens struct {
	Version int    `json:"version"`
	Epoch   uint64 `json:"epoch"`
	Current string `json:"current"`
	// Previous holds the replaced tokens, newest first.
	Previous []string `json:"previous,omitempty"`
	// Overrides is the public label of the token in the cloud-config, and is set only in the file on disk. It shows
	// that the file supersedes that token, even after the token has dropped out of Previous.
	Overrides string `json:"overrides,omitempty"`
}

// ParseTokens parses a token file or secret. Its errors never contain part of a token.
func ParseTokens(b []byte) (Tokens, error) {
	var t Tokens
	if len(b) > maxTokenFileSize {
		return Tokens{}, fmt.Errorf("tokens: %d bytes, at most %d are allowed", len(b), maxTokenFileSize)
	}
	if err := json.Unmarshal(b, &t); err != nil {
		return Tokens{}, errors.New("tokens: malformed JSON")
	}
	if t.Version < 1 || len(t.Previous) > token.MaxPreviousNetworks {
		return Tokens{}, fmt.Errorf("invalid tokens record: got version %d and %d previous tokens, want version 1 or later and at most %d",
			t.Version, len(t.Previous), token.MaxPreviousNetworks)
	}
	_, err := t.Networks("")
	return t, err
}

// Networks derives the mesh's keys from the tokens.
func (t Tokens) Networks(networkID string) (token.Networks, error) {
	present, err := token.Parse(t.Current)
	if err != nil {
		return token.Networks{}, fmt.Errorf("current token: %w", err)
	}
	n := token.Networks{Epoch: t.Epoch, Current: present.Network(networkID)}
	for i, line := range t.Previous {
		former, err := token.Parse(line)
		if err != nil {
			return token.Networks{}, fmt.Errorf("previous token %d: %w", i+1, err)
		}
		n.Previous = append(n.Previous, former.Network(networkID))
	}
	return n, nil
}

// Next returns the tokens after a rotation. The new token has the same name and bootstrap addresses.
func (t Tokens) Next() (Tokens, error) {
	old, err := token.Parse(t.Current)
	if err != nil {
		return Tokens{}, fmt.Errorf("rotate the token: %w", err)
	}
	line, err := token.Generate(token.Options{Name: old.Name(), Bootstrap: old.Network("").Bootstrap()})
	if err != nil {
		return Tokens{}, fmt.Errorf("rotate the token: %w", err)
	}
	former := append([]string{t.Current}, t.Previous...)
	return Tokens{
		Version: 1, Epoch: t.Epoch + 1, Current: line.Encode(),
		Previous: former[:min(len(former), token.MaxPreviousNetworks)],
	}, nil
}

// contains reports whether tok is the current token or a previous one.
func (t Tokens) contains(tok token.Token) bool {
	n, err := t.Networks("")
	if err != nil {
		return false
	}
	own := tok.Network("")
	return n.Current.Equal(own) || slices.ContainsFunc(n.Previous, own.Equal)
}

// Encode returns the encoding that ParseTokens reads.
func (t Tokens) Encode() ([]byte, error) { return json.Marshal(t) }

// String and GoString keep tokens out of logs.
func (t Tokens) String() string   { return "[tokens]" }
func (t Tokens) GoString() string { return "[tokens]" }

// TokenStore holds and persists the tokens that this node uses.
type TokenStore struct {
	files      []string
	networkID  string
	configured token.Token

	mu             sync.Mutex
	current        Tokens
	hasForeignFile bool // a file holds the tokens of another site, to which this node may still belong
}

// OpenTokenStore returns a store with the configured token, or with its replacement from the first matching file. A
// file that is unrelated to the configured token belongs to another site, and yields a warning.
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
			warnings = append(warnings, condition.TypeConfigInvalid.Warning(
				"{path} cannot be read, so the token in the configuration applies: {error}.", "path", path, "error", err))
		case stored.Overrides != tokenLabel(configured) && !stored.contains(configured):
			s.hasForeignFile = true
			warnings = append(warnings, condition.TypeConfigInvalid.Warning(
				"{path} holds the token of another site, so the token in the configuration applies.", "path", path))
		default:
			stored.Overrides = ""
			s.current = stored
			return s, warnings
		}
	}
	return s, warnings
}

func tokenLabel(t token.Token) string { return t.Network("").Label("token") }

// Tokens returns the tokens that this node uses.
func (s *TokenStore) Tokens() Tokens {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// Current returns the token that this node uses.
func (s *TokenStore) Current() token.Token {
	current, _ := token.Parse(s.Tokens().Current) // it was validated before it was stored
	return current
}

// Knows reports whether line is the current token, one of the last [token.MaxPreviousNetworks], or the one that this
// node was installed with.
func (s *TokenStore) Knows(line string) bool {
	t, err := token.Parse(line)
	return err == nil && (s.Tokens().contains(t) || tokenLabel(t) == tokenLabel(s.configured))
}

// Name returns the network's display name: the name in its token, or else its network_id, which most networks share.
func (s *TokenStore) Name() string { return cmp.Or(s.configured.Name(), s.networkID) }

// Networks derives the mesh's keys from the current tokens. That cannot fail, because they were validated before they
// were stored.
func (s *TokenStore) Networks() token.Networks {
	n, err := s.Tokens().Networks(s.networkID)
	if err != nil {
		panic("network: a validated token failed to parse: " + err.Error())
	}
	return n
}

// Save persists t and makes it current. It takes effect even if a write fails.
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
		// The first file is in the state directory, and is mandatory.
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
		return fmt.Errorf("save the site's new token: %w", all)
	}
	return nil
}

// TokenRotation applies the site's current network token to admission and discovery. Connections to members stay open.
type TokenRotation struct {
	controller.Env

	Tokens  *TokenStore
	Secrets Secrets
	// Mesh uses the tokens for admission, and Discovery to find peers.
	Mesh interface {
		Networks() token.Networks
		SetNetworks(token.Networks) error
	}
	Discovery interface{ SetNetworks(token.Networks) }

	saved bool // this process has persisted the tokens
}

// Secrets decrypts the secrets that are sealed to this node. *member.Secrets implements it.
type Secrets interface {
	Open(view decisions.View, name string) (string, error)
}

// Reconcile implements [controller.Reconciler].
func (r *TokenRotation) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	decided, ok, err := ReadTokens(r.Secrets, s.View)
	if err != nil {
		return controller.Result{}, err
	}
	if !ok {
		// The token was rotated in this machine's previous site, before a reset. For the current site it is the first
		// token, so reset its epoch.
		if n := r.Mesh.Networks(); s.IsFounded() && roles.EnrolmentEpoch(s.View) == 0 && n.Epoch != 0 {
			n.Epoch = 0
			return controller.Result{}, r.Mesh.SetNetworks(n)
		}
		return controller.Result{}, nil
	}
	now := r.Tokens.Tokens()
	if now.Epoch == decided.Epoch && now.Current == decided.Current && r.saved {
		return controller.Result{}, nil
	}
	stored := r.Tokens.Save(decided)
	n := r.Tokens.Networks()
	if err := r.Mesh.SetNetworks(n); err != nil {
		return controller.Result{}, err
	}
	r.Discovery.SetNetworks(n)
	if now.Current != decided.Current {
		r.Log.Info("network token rotated", "epoch", decided.Epoch)
		r.Event("token", "this node switched to the rotated network token", fmt.Sprintf("enrolment epoch %d", decided.Epoch))
	}
	r.saved = stored == nil
	return controller.Result{}, stored
}

// ReadTokens returns the site's tokens from the ledger. ok is false if the token was never rotated, or the secret is
// not sealed to this node yet.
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
