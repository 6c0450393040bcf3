package network

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/muster-edge/muster/internal/durable"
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
	// maxTokenFile bounds it in bytes.
	maxTokenFile = 32 << 10
)

// Tokens is what a site's tokens are and were: in the ledger it is sealed to
// every member, on disk it is the override of the configuration's.
type Tokens struct {
	Version int    `json:"version"`
	Epoch   uint64 `json:"epoch"`
	Present string `json:"present"`
	// Former are those replaced, newest first.
	Former []string `json:"former,omitempty"`
	// Overrides is, on disk, the public label of the configuration's token: after
	// more rotations than Previous holds it is what tells that this file replaces it.
	Overrides string `json:"overrides,omitempty"`
}

// ParseTokens reads a file or a secret. No error holds a piece of a token.
func ParseTokens(b []byte) (Tokens, error) {
	var t Tokens
	if len(b) > maxTokenFile {
		return Tokens{}, fmt.Errorf("tokens: %d bytes, at most %d are allowed", len(b), maxTokenFile)
	}
	if err := json.Unmarshal(b, &t); err != nil {
		return Tokens{}, errors.New("tokens: not the JSON that it should be")
	}
	if t.Version < 1 || len(t.Former) > token.MaxPreviousNetworks {
		return Tokens{}, fmt.Errorf("tokens: version %d with %d former tokens, want version 1 and at most %d",
			t.Version, len(t.Former), token.MaxPreviousNetworks)
	}
	_, err := t.Networks("")
	return t, err
}

// Networks derives what the mesh needs of them.
func (t Tokens) Networks(networkID string) (token.Networks, error) {
	present, err := token.Parse(t.Present)
	if err != nil {
		return token.Networks{}, fmt.Errorf("present token: %w", err)
	}
	n := token.Networks{Epoch: t.Epoch, Current: present.Network(networkID)}
	for i, line := range t.Former {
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
	old, err := token.Parse(t.Present)
	if err != nil {
		return Tokens{}, fmt.Errorf("replace the token: %w", err)
	}
	line, err := token.Generate(token.Options{Name: old.Name(), Bootstrap: old.Network("").Bootstrap()})
	if err != nil {
		return Tokens{}, fmt.Errorf("replace the token: %w", err)
	}
	former := append([]string{t.Present}, t.Former...)
	return Tokens{
		Version: 1, Epoch: t.Epoch + 1, Present: line.Encode(),
		Former: former[:min(len(former), token.MaxPreviousNetworks)],
	}, nil
}

// knows reports whether a token is the present one or one of those replaced.
func (t Tokens) knows(given token.Token) bool {
	n, err := t.Networks("")
	if err != nil {
		return false
	}
	own := given.Network("")
	for _, known := range append(n.Previous, n.Current) {
		if known.Equal(own) {
			return true
		}
	}
	return false
}

// Encode returns them as ParseTokens reads them.
func (t Tokens) Encode() ([]byte, error) { return json.Marshal(t) }

// String and its like keep tokens out of logs.
func (t Tokens) String() string   { return "[tokens]" }
func (t Tokens) GoString() string { return "[tokens]" }

// TokenKeeper is which tokens this node goes by, and where it keeps them.
type TokenKeeper struct {
	files      []string
	networkID  string
	configured token.Token

	mu      sync.Mutex
	present Tokens
	foreign bool // a file holds another site's, of which this node may still be
}

// OpenTokens starts from the configuration's token, or from the one that replaced
// it while this node was a member. One on disk that has nothing to do with the
// configuration's is of another site, and a warning.
func OpenTokens(configured token.Token, networkID string, files ...string) (_ *TokenKeeper, warnings []string) {
	k := &TokenKeeper{
		files: files, networkID: networkID, configured: configured,
		present: Tokens{Version: 1, Present: configured.Encode()},
	}
	for _, path := range files {
		raw, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		var kept Tokens
		if err == nil {
			kept, err = ParseTokens(raw)
		}
		switch {
		case err != nil:
			warnings = append(warnings, fmt.Sprintf("%s is of no use, the configuration's token counts: %v", path, err))
		case kept.Overrides != tokenLabel(configured) && !kept.knows(configured):
			k.foreign = true
			warnings = append(warnings,
				fmt.Sprintf("%s holds the token of another site than the configuration's, which counts", path))
		default:
			kept.Overrides = ""
			k.present = kept
			return k, warnings
		}
	}
	return k, warnings
}

func tokenLabel(t token.Token) string { return t.Network("").Label("token") }

// Now are those that this node goes by.
func (k *TokenKeeper) Now() Tokens {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.present
}

// Name is what people call the network: the name in its token, or its network_id, which is the same for most.
func (k *TokenKeeper) Name() string { return cmp.Or(k.configured.Name(), k.networkID) }

// Networks are what the mesh needs of them. They cannot fail for what was parsed before it was kept.
func (k *TokenKeeper) Networks() token.Networks {
	n, err := k.Now().Networks(k.networkID)
	if err != nil {
		panic("network: a token that was read cannot be read again: " + err.Error())
	}
	return n
}

// Keep makes t the tokens that this node goes by, on disk first.
func (k *TokenKeeper) Keep(t Tokens) error {
	onDisk := t
	if !k.foreign || t.knows(k.configured) {
		onDisk.Overrides = tokenLabel(k.configured)
	}
	raw, err := onDisk.Encode()
	if err != nil {
		return err
	}
	var all error
	for i, path := range k.files {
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
	k.mu.Lock()
	k.present = t
	k.mu.Unlock()
	if all != nil {
		return fmt.Errorf("keep the site's new token: %w", all)
	}
	return nil
}

// Rotation has this node go by the site's token: admission and the names under which nodes find each other change with
// it, and no connection to a member.
type Rotation struct {
	Tokens  *TokenKeeper
	Secrets Secrets
	// Mesh admits by the tokens, Names finds others by them.
	Mesh interface {
		Networks() token.Networks
		SetNetworks(token.Networks) error
	}
	Names interface{ SetNetworks(token.Networks) }
	Event func(kind, what, reason string)
	Log   *slog.Logger

	kept bool // on disk, in this life
}

// Secrets opens what is sealed to this node; *member.Secrets does.
type Secrets interface {
	Open(view decisions.View, name string) (string, error)
}

// Run follows the site's token.
func (r *Rotation) Run(_ context.Context, s *site.Snapshot) ([]string, error) {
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
	now := r.Tokens.Now()
	if now.Epoch == decided.Epoch && now.Present == decided.Present && r.kept {
		return nil, nil
	}
	kept := r.Tokens.Keep(decided)
	n := r.Tokens.Networks()
	if err := r.Mesh.SetNetworks(n); err != nil {
		return nil, err
	}
	r.Names.SetNetworks(n)
	if now.Present != decided.Present {
		r.Log.Info("the network token was replaced", "epoch", decided.Epoch)
		r.Event("token", "replaced", fmt.Sprintf("enrolment epoch %d", decided.Epoch))
	}
	r.kept = kept == nil
	return nil, kept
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
