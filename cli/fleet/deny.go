package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/roles"
)

const (
	// restorePrefix begins a line of the deny list that ends a denial. Deleting a line would look like an old checkout.
	restorePrefix  = "restore "
	denyFileHeader = `# Former users, revoked nodes and removed sites. Delete no line; to undo one, append "restore KEY".`
)

// parseDenyFile replays the lines of the deny list in their order. Errors quote nothing.
func (d *Directory) parseDenyFile() error {
	for i, line := range strings.Split(strings.TrimPrefix(string(d.files[DenyFile]), "\ufeff"), "\n") {
		line, name, _ := strings.Cut(line, "#")
		switch key, isRestored := strings.CutPrefix(strings.TrimSpace(line), restorePrefix); {
		case key == "":
		case !roster.IsKey(key):
			return fmt.Errorf(`%s:%d: expected KEY, "restore KEY" or a # comment`, DenyFile, i+1)
		case isRestored:
			d.denials.Restore(key)
		default:
			d.denials.Deny(key)
			d.deniedNames[key] = strings.TrimSpace(name)
		}
	}
	return nil
}

// IsDenied reports whether the deny list denies a key.
func (d *Directory) IsDenied(key string) bool { return d.denials.Has(key) }

// HasDenials reports whether the deny list has any entry.
func (d *Directory) HasDenials() bool { return len(d.denials) > 0 }

// IsDeniedName reports whether the deny list denies a key of the user with this name.
func (d *Directory) IsDeniedName(name string) bool {
	for key, other := range d.deniedNames {
		if other == name && d.IsDenied(key) {
			return true
		}
	}
	return false
}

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
			d.denials.Deny(u.ID)
			d.deniedNames[u.ID] = name
		}
	}
	if added.Len() == 0 {
		return nil
	}
	return d.config.WriteFile(DenyFile, []byte(strings.TrimRight(string(old), "\n")+"\n"+added.String()), 0o644)
}

// Deniable returns those of the candidates whose keys may be added to the deny list, each once. Sites name the
// candidates, and a stolen master must not get a colleague or another site's node locked out. So it omits the keys of
// nodes, this machine's key, and the keys that any site's files list, except under the name or key removed. With
// removed, it adds the keys that the files list under that name. It decrypts nothing.
func (d *Directory) Deniable(candidates []api.User, removed string) ([]api.User, error) {
	own, keyErr := d.config.Key()
	sites, err := Select(d.config, All)
	if err := cmp.Or(keyErr, err); err != nil {
		return nil, err
	}
	skip := map[string]bool{own.ID().String(): true}
	for _, site := range sites {
		for _, m := range site.Members {
			skip[m.ID] = true
		}
	}
	var listed, deniable []api.User
	for _, site := range sites {
		s, err := d.merge(site, (*sourceFile).stored)
		if err != nil {
			return nil, api.UsageError(err)
		}
		for _, u := range s.Users {
			if removed != "" && (u.Name == removed || u.ID == removed) {
				listed = append(listed, u)
			} else {
				skip[u.ID] = true
			}
		}
	}
	for _, u := range slices.Concat(listed, candidates) {
		if id, isKey := identity.Parse(u.ID); isKey && id.String() == u.ID && !skip[u.ID] {
			skip[u.ID] = true
			deniable = append(deniable, api.User{ID: u.ID, Name: roles.ToLabel(u.Name)})
		}
	}
	return slices.DeleteFunc(deniable, func(u api.User) bool { return d.IsDenied(u.ID) }), nil
}
