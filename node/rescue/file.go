// Package rescue keeps a machine reachable through its site's relays while it runs no agent: in the recovery system,
// with a locked disk, or while the agent keeps failing.
//
// The agent's [Writer] keeps a [File] on the unencrypted part of COS_OEM. [Service] needs nothing else: it has neither
// the token nor the node's key. It offers a status and the SSH tunnel, so every repair is an ordinary local command.
package rescue

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"golang.org/x/net/http/httpproxy"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

const (
	fileVersion = 1
	maxFileSize = 64 << 10 // bytes
	maxRemoved  = 500      // keys, which then take less than half of the file
)

// File is the rescue file. Its format is frozen, because the recovery image may be older: fields may only be added.
type File struct {
	Version int `json:"version"`
	// Seed is the rescue key. Tag is the node's endorsement of that key; see [relay.RescueTag].
	Seed []byte `json:"seed"`
	Tag  string `json:"tag"`
	// Relays is p2p.relays.
	Relays  []string              `json:"relays"`
	Proxy   string                `json:"proxy,omitempty"`
	NoProxy string                `json:"no_proxy,omitempty"`
	Users   map[roles.NodeID]User `json:"users"`
	// Removed are the keys of former users. The cloud-config may still list them, and both files survive a reset.
	Removed []roles.NodeID `json:"removed,omitempty"`
	// SiteName and Hostname are for the screen.
	SiteName string `json:"site_name,omitempty"`
	Hostname string `json:"hostname,omitempty"`
}

// User is a remote user in a [File]. It does not expire, because the machine has no trusted clock.
type User struct {
	Name string            `json:"name"`
	Role roles.AccessLevel `json:"role"`
}

// Path returns the path of the rescue file, given the mount point of COS_OEM.
func Path(oem string) string { return filepath.Join(oem, boot.UnlockDir, "rescue.json") }

// AuditDir returns the directory of the rescue service's audit log.
func AuditDir(oem string) string { return filepath.Join(oem, boot.UnlockDir, "rescue-audit") }

// Read reads the rescue file.
func Read(oem string) (File, error) {
	text, err := durable.ReadFileLimit(Path(oem), maxFileSize)
	if err != nil {
		return File{}, err
	}
	return parse(text)
}

func parse(text []byte) (f File, _ error) {
	if json.Unmarshal(text, &f) != nil || f.Version != fileVersion { // the JSON error could quote a secret
		return File{}, errors.New("the rescue file is corrupt, or has an unsupported version")
	}
	return f, nil
}

// proxy selects the agent's proxy, unless the service has one in its own environment.
func (f File) proxy(r *http.Request) (*url.URL, error) {
	config := httpproxy.FromEnvironment()
	if config.HTTPSProxy == "" {
		config.HTTPSProxy, config.NoProxy = f.Proxy, f.NoProxy
	}
	return config.ProxyFunc()(r.URL)
}

// Writer saves the relays, the users and a separate key, with which the machine stays reachable without its agent.
type Writer struct {
	// OEM is the mount point of COS_OEM. It is empty on a machine that has no recovery system.
	OEM      string
	Identity *identity.Identity
	SiteName string
	Relays   []string
	Config   interface{ OnTrial() bool }
}

// Reconcile implements [controller.Reconciler].
func (w *Writer) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	if w.OEM == "" || !s.IsFounded() { // a copy of the ledger that is being repaired is empty
		return controller.Result{}, nil
	}
	if err := w.update(s); err != nil {
		return controller.Result{Conditions: condition.RescueFileStale.New("error", err.Error()).List()}, nil
	}
	return controller.Result{}, nil
}

func (w *Writer) update(s *site.Snapshot) error {
	f := File{Version: fileVersion, Relays: w.Relays}
	f.Proxy, f.NoProxy = agentProxy(!diskcrypt.HasSecrets(w.OEM))
	if w.Config.OnTrial() { // the new settings may be what cuts the machine off
		if old, err := Read(w.OEM); err == nil {
			f = old
		}
	}
	if len(f.Relays) == 0 {
		if _, err := os.Stat(Path(w.OEM)); errors.Is(err, fs.ErrNotExist) { // Remove would fail on a read-only /oem
			return nil
		}
		return os.Remove(Path(w.OEM))
	}
	f.SiteName = w.SiteName
	f.Hostname = s.State.Names[s.Self]
	f.Users = map[roles.NodeID]User{}
	for id, user := range roles.All[roles.User](s.View, roles.PrefixUser) {
		f.Users[id] = User{Name: user.Name, Role: user.Level}
	}
	f.Removed = w.removedUsers(s, f.Users)
	// The key is derived, so a lost file comes back unchanged, and a cloned or reset machine gets another key.
	f.Seed = w.Identity.DeriveSeed("muster rescue key v1")
	key, err := identity.FromSeed(f.Seed)
	if err != nil {
		return err
	}
	if f.Tag, err = relay.RescueTag(w.Identity, key.ID()); err != nil {
		return err
	}
	text, err := json.Marshal(f)
	if err != nil {
		return fmt.Errorf("encode the rescue file: %w", err)
	}
	_, err = durable.WriteIfChanged(Path(w.OEM), text, 0o600)
	return err
}

// removedUsers adds the site's former users to those in the file, which a site that is being founded does not know yet.
func (w *Writer) removedUsers(s *site.Snapshot, current map[roles.NodeID]User) []roles.NodeID {
	old, _ := Read(w.OEM) // it is being replaced
	removed := slices.DeleteFunc(old.Removed, func(id roles.NodeID) bool { _, isBack := current[id]; return isBack })
	for id := range roles.All[roles.FormerUser](s.View, roles.PrefixFormerUser) {
		removed = append(removed, id)
	}
	slices.Sort(removed)
	removed = slices.Compact(removed)
	return removed[:min(len(removed), maxRemoved)]
}

// agentProxy returns this process's proxy settings. A login must not be written next to an encrypted configuration.
func agentProxy(withLogin bool) (proxy, noProxy string) {
	config := httpproxy.FromEnvironment()
	proxy = config.HTTPSProxy
	if !withLogin {
		proxy = proxyLogin.ReplaceAllString(proxy, "$1")
	}
	return proxy, config.NoProxy
}

// proxyLogin matches a proxy up to the end of its login. The scheme is optional.
var proxyLogin = regexp.MustCompile(`^(\w+://)?.*@`)
