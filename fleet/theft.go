package fleet

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/witness"
)

// Secret is the place of a secret in the fleet directory.
type Secret struct {
	Path string `json:"path"`
	File string `json:"file"`
	// OtherSites counts the other sites that get the file.
	OtherSites int `json:"other_sites,omitempty"`
}

// Secrets returns the values of a site's files that a preview would hide. It decrypts nothing. It includes the values
// that an overlay replaces, because the site may have had them before.
func (d *Directory) Secrets(site api.Site) (all []Secret, _ error) {
	readers := map[string]int{}
	for other := range d.inventory {
		for _, file := range slices.Concat(d.levels(other)...) {
			if other != site.Name {
				readers[file]++
			}
		}
	}
	for _, file := range slices.Concat(d.levels(site.Name)...) {
		root, err := d.sources[file].stored()
		if err != nil {
			return all, err
		}
		values := leaves(root)
		for _, path := range slices.Sorted(maps.Keys(values)) {
			if l := values[path]; format(l.redacted(path, false)) != format(l.Sorted()) {
				all = append(all, Secret{path, file, readers[file]})
			}
		}
	}
	return all, nil
}

// UserKeys returns this machine's key, and those of the users and the relays' admins in any valid file. A site must not
// pass one off as a node: revoking that would lock the user out of every relay, and pinning it would prevent a denial.
func (d *Directory) UserKeys() (keys []string) {
	if own, err := d.config.Key(); err == nil {
		keys = append(keys, own.ID().String())
	}
	for _, u := range d.Users() {
		keys = append(keys, u.ID)
	}
	for _, name := range d.relayNames() {
		r, _ := d.readRelay(name)
		keys = append(keys, r.To...)
	}
	return keys
}

// LocalWitnesses returns the names of the local relays that may be a site's witness. [Directory.SendDenials] omits them.
func (d *Directory) LocalWitnesses(site api.Site) []string {
	stored, err := d.merge(site, (*sourceFile).stored)
	line := field(stored.root.Get("p2p"), "witness")
	if line == "" && err == nil && d.HasBase() {
		return nil
	}
	spec, parseErr := witness.ParseSpec(line)
	return slices.DeleteFunc(d.relayNames(), func(name string) bool {
		r, _ := d.readRelay(name)
		isOtherWitness := parseErr == nil && r.spec.Key() != spec.Key()
		return !r.IsLocal || isOtherWitness
	})
}
