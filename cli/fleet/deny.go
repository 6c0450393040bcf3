package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
)

// relayTimeout limits the question to a relay whether it has loaded the deny list.
const relayTimeout = 10 * time.Second

// deniedKey is a line of the deny list. name is the line's comment.
type deniedKey struct{ key, name string }

func (d *Directory) parseDenyFile() error {
	for i, line := range strings.Split(string(d.files[DenyFile]), "\n") {
		keys, err := relay.ParseDenyList(line)
		if err != nil {
			return fmt.Errorf("%s:%d: expected a user's key, or a # comment", DenyFile, i+1)
		}
		if _, name, _ := strings.Cut(line, "#"); len(keys) > 0 {
			d.denied = append(d.denied, deniedKey{keys[0].String(), strings.TrimSpace(name)})
		}
	}
	return nil
}

// IsDenied reports whether the deny list has a key.
func (d *Directory) IsDenied(key string) bool {
	return slices.ContainsFunc(d.denied, func(k deniedKey) bool { return k.key == key })
}

// IsDeniedName reports whether the deny list has a key of the user with this name.
func (d *Directory) IsDeniedName(name string) bool {
	return slices.ContainsFunc(d.denied, func(k deniedKey) bool { return k.name == name })
}

// Deny appends the users' keys to the deny list, unless it has them.
func (d *Directory) Deny(users []api.User) error {
	old, err := d.config.ReadFile(DenyFile)
	if errors.Is(err, fs.ErrNotExist) {
		old, err = []byte("# The keys of former users, for `muster relay --deny-file`."), nil
	}
	if err != nil {
		return err
	}
	var added strings.Builder
	for _, u := range users {
		if !d.IsDenied(u.ID) {
			name := roles.ToLabel(u.Name) // it may be from a site
			fmt.Fprintln(&added, strings.TrimSuffix(u.ID+" # "+name, " # "))
			d.denied = append(d.denied, deniedKey{u.ID, name})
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
			skip[u.ID], deniable = true, append(deniable, api.User{ID: u.ID, Name: roles.ToLabel(u.Name)})
		}
	}
	return slices.DeleteFunc(deniable, func(u api.User) bool { return d.IsDenied(u.ID) }), nil
}

// RelayWarnings returns a sentence for each relay of the sites that has not confirmed that it denies every key of the
// deny list.
func (d *Directory) RelayWarnings(ctx context.Context, sites []api.Site) []string {
	var keys, relays []string
	for _, k := range d.denied {
		keys = append(keys, k.key)
	}
	for _, site := range sites {
		relays = append(relays, site.Relays...)
	}
	slices.Sort(relays)
	relays = slices.Compact(relays)
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	warnings := make([]string, len(relays))
	for i, spec := range relays { // in case it is not asked in time
		warnings[i] = fmt.Sprintf("Relay %s does not respond, so it may not have loaded %s.", relayHost(spec), DenyFile)
	}
	ForEach(ctx, relays, func(spec string) {
		i, _ := slices.BinarySearch(relays, spec)
		if undenied, err := d.config.UndeniedKeys(ctx, spec, keys); err == nil && len(undenied) == 0 {
			warnings[i] = ""
		} else if err == nil {
			warnings[i] = fmt.Sprintf("Relay %s has not loaded %s, so %d of its keys can still reach a site that returns. "+
				"Copy the file to the relay's --deny-file.", relayHost(spec), DenyFile, len(undenied))
		}
	})
	return slices.DeleteFunc(warnings, func(w string) bool { return w == "" })
}

func relayHost(spec string) string {
	_, hostPort, _ := strings.Cut(spec, "@")
	return Shorten(hostPort)
}
