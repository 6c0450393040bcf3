package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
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
	return nil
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
// answer. It omits this machine's key. It fails with [api.ExitRefused] for a node's key, or if a site's files would
// be left without an admin.
func (d *Directory) Deniable(users []api.User) (deniable []api.User, _ error) {
	own, err := d.config.Key()
	if err != nil {
		return nil, err
	}
	losesAdmin := slices.ContainsFunc(users, func(u api.User) bool { return u.Role == roles.LevelAdmin && !d.IsDenied(u.ID) })
	stays := func(key string) bool { return !hasUser(users, key) }
	skip := map[string]bool{own.ID().String(): true}
	for _, site := range d.Sites() {
		for _, m := range site.Members { // a key that the files have listed is a user's, whatever a site has had pinned
			if isBareKey := slices.Equal(users, []api.User{{ID: m.ID}}); isBareKey {
				return nil, exit(api.ExitRefused, "that is a node of "+site.Name+". Use `muster node revoke`")
			}
		}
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

// WriteDenials announces new denials, ahead of their confirmation.
func WriteDenials(w io.Writer, users []api.User) {
	for _, u := range users {
		fmt.Fprintf(w, "The key %s of %s goes into %s. This cannot be undone.\n", u.ID, cmp.Or(u.Name, "a user"), DenyFile)
	}
}
