package fleet

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/roles"
)

const denyFileHeader = "# Former users, revoked nodes and removed sites. A denial is permanent, so delete no line."

// parseDenyFile reads lines of the form "KEY # NAME". Errors quote nothing.
func (d *Directory) parseDenyFile() error {
	for i, line := range strings.Split(strings.TrimPrefix(string(d.files[DenyFile]), "\ufeff"), "\n") {
		line, name, _ := strings.Cut(line, "#")
		if key := strings.TrimSpace(line); roster.IsKey(key) {
			d.denials[key] = strings.TrimSpace(name)
		} else if key != "" {
			return fmt.Errorf("%s:%d: expected a key or a # comment", DenyFile, i+1)
		}
	}
	d.heldBack = d.PinnedKeys()
	maps.DeleteFunc(d.heldBack, func(key string, _ bool) bool { return !d.IsDenied(key) })
	return nil
}

// PinnedKeys returns the keys of the sites' tokens, and of their nodes that no site file revokes.
func (d *Directory) PinnedKeys() map[string]bool {
	keys := map[string]bool{}
	var revoked []string
	for _, site := range d.sites {
		keys[site.Key] = true
		for _, key := range site.FormerKeys {
			keys[key] = true
		}
		for _, m := range site.Members {
			keys[m.ID] = true
		}
		revoked = append(revoked, site.Revoked...)
	}
	maps.DeleteFunc(keys, func(key string, _ bool) bool { return slices.Contains(revoked, key) })
	return keys
}

// checkDenials returns a usage error if any denial is held back.
func (d *Directory) checkDenials() error {
	if len(d.heldBack) == 0 {
		return nil
	}
	return api.UsageError(fmt.Errorf("%s has keys of pinned nodes or sites, which the relays do not get: %s. Delete those "+
		"lines, or use `muster node revoke` or `muster fleet remove`", DenyFile, JoinNames(keysOf(d.heldBack, nil))))
}

// IsDenied reports whether the deny list has a key.
func (d *Directory) IsDenied(key string) bool {
	_, isDenied := d.denials[key]
	return isDenied
}

// HasDenials reports whether the deny list has any entry.
func (d *Directory) HasDenials() bool { return len(d.denials) > 0 }

// Deny appends the keys of users, nodes or sites to the deny list, unless it denies them. See [Directory.SendDenials].
func (d *Directory) Deny(users []api.User) error {
	old, err := d.config.ReadFile(DenyFile)
	if errors.Is(err, fs.ErrNotExist) {
		old = []byte(denyFileHeader)
		err = nil
	}
	if err != nil {
		return err
	}
	var added strings.Builder
	for _, u := range users {
		delete(d.heldBack, u.ID)
		if !d.IsDenied(u.ID) {
			name := roles.ToLabel(u.Name) // it may be from a site
			fmt.Fprintln(&added, strings.TrimSuffix(u.ID+" # "+name, " # "))
			d.denials[u.ID] = name
		}
	}
	if added.Len() == 0 {
		return nil
	}
	return d.config.WriteFile(DenyFile, []byte(strings.TrimRight(string(old), "\n")+"\n"+added.String()), 0o644)
}

// Deniable returns those of the users whose keys are to be added to the deny list, each once. Never pass it a site's
// answer. It omits this machine's key and the [Directory.PinnedKeys]. It fails with [api.ExitRefused] if a site's
// files would be left without an admin.
func (d *Directory) Deniable(users []api.User) (deniable []api.User, _ error) {
	own, err := d.config.Key()
	if err != nil {
		return nil, err
	}
	losesAdmin := slices.ContainsFunc(users, func(u api.User) bool { return u.Role == roles.LevelAdmin && !d.IsDenied(u.ID) })
	stays := func(key string) bool { return !hasUser(users, key) }
	skip := d.PinnedKeys()
	skip[own.ID().String()] = true
	for _, site := range d.Sites() {
		s, err := d.merge(site, (*sourceFile).stored) // a mistake in an overlay must not delay a removal
		if err == nil && losesAdmin && !slices.ContainsFunc(s.Admins(), stays) {
			return nil, exit(api.ExitRefused, site.Name+" would have no admin left. Add one to p2p.users first")
		}
	}
	for _, u := range users {
		if _, isKey := identity.Parse(u.ID); isKey && !skip[u.ID] && !d.IsDenied(u.ID) {
			skip[u.ID] = true
			deniable = append(deniable, api.User{ID: u.ID, Name: roles.ToLabel(u.Name), Role: u.Role})
		}
	}
	return deniable, nil
}
