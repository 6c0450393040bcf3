package fleet

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// relayRecord is the content of relays/NAME.json: the seed of a relay's key, encrypted to the relay's admins.
type relayRecord struct {
	// Relay is the line for p2p.relays.
	Relay string `json:"relay"`
	// IsLocal marks a witness that laptops cannot normally reach.
	IsLocal bool `json:"local,omitempty"`
	// Serial is [roster.Admins.Serial].
	Serial uint64 `json:"serial"`
	secrets.Sealed

	spec witness.Spec
}

func (r relayRecord) admins() roster.Admins {
	return roster.Admins{Serial: r.Serial, Keys: r.Recipients()}
}

var relayLabel = secrets.Label{Purpose: "relay-key"}

func relayFile(name string) string { return relaysDir + "/" + name + recordSuffix }

// relayNames returns the names of the directory's relays, sorted.
func (d *Directory) relayNames() (names []string) {
	for _, file := range slices.Sorted(maps.Keys(d.files)) {
		if path.Dir(file) == relaysDir {
			names = append(names, strings.TrimSuffix(path.Base(file), recordSuffix))
		}
	}
	return names
}

func (d *Directory) readRelay(name string) (r relayRecord, err error) {
	if !d.hasFile(relayFile(name)) {
		return r, api.UsageError(fmt.Errorf("there is no %s. Create it with `muster relay add`", d.Path(relayFile(name))))
	}
	if err = json.Unmarshal(d.files[relayFile(name)], &r); err == nil {
		r.spec, err = witness.ParseRelaySpec(r.Relay)
	}
	if err != nil {
		return r, api.UsageError(fmt.Errorf("read %s: %w", relayFile(name), err))
	}
	return r, nil
}

// openRelay decrypts a relay's seed. It checks that against the relay's key, because anybody can seal a
// seed of their own.
func (d *Directory) openRelay(name string) (r relayRecord, seed []byte, _ error) {
	r, err := d.readRelay(name)
	if err != nil {
		return r, nil, err
	}
	if seed, err = openRecord(d.config, relayFile(name), r.Sealed, relayLabel); err != nil {
		return r, nil, err
	}
	if key, err := identity.FromSeed(seed); err != nil || !r.spec.HasKey(key.Ed25519().Public()) {
		return r, nil, fmt.Errorf("%s does not hold the key of its relay. Restore it from Git", relayFile(name))
	}
	return r, seed, nil
}

// saveRelay encrypts the seed again only if the admins differ, because each encryption would be a change in Git.
func (d *Directory) saveRelay(name string, r relayRecord, seed []byte, admins []string) (err error) {
	if !slices.Equal(r.To, admins) {
		var ids []peer.ID
		for _, admin := range admins {
			id, isKey := identity.Parse(admin)
			if !isKey {
				return api.UsageError(fmt.Errorf("%.64q is not a key that `muster login` prints", admin))
			}
			ids = append(ids, id)
		}
		if r.Sealed, err = secrets.Seal(relayLabel, seed, ids); err != nil {
			return fmt.Errorf("encrypt the relay's key to its admins: %w", err)
		}
		r.Serial++
	}
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	text = append(text, '\n')
	if err := d.config.WriteFile(relayFile(name), text, 0o600); err != nil {
		return err
	}
	d.files[relayFile(name)] = text
	return nil
}

// relayAdmins returns the admins of the base files, or if there are none, those of others that are not denied. The admin
// of an overlay must not be able to cut off other sites.
func (d *Directory) relayAdmins(others []string) ([]string, error) {
	if d.HasBase() {
		base, err := d.merge(api.Site{}, (*sourceFile).stored)
		if err != nil {
			return nil, api.UsageError(err)
		}
		if admins := base.Admins(); len(admins) > 0 {
			return admins, nil
		}
	}
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(others))), d.IsDenied), nil
}

// RelaySettings are the arguments of [Directory.AddRelay].
type RelaySettings struct {
	// Address is HOST:PORT.
	Address string
	IsLocal bool
	// Admins are for a directory whose base files have none. The default is the present ones, or else this machine's key.
	Admins []string
}

// AddRelay creates a relay's key, or changes the settings of an existing relay. It returns the spec of its witness.
func (d *Directory) AddRelay(name string, settings RelaySettings) (spec witness.Spec, _ error) {
	if !roles.IsLabel(name) {
		return spec, api.UsageError(fmt.Errorf("invalid name %.64q; use lower-case letters, digits and inner hyphens", name))
	}
	own, err := d.config.Key()
	if err != nil {
		return spec, err
	}
	var r relayRecord
	seed := make([]byte, ed25519.SeedSize)
	admins := []string{own.ID().String()}
	_, _ = rand.Read(seed) // never fails
	if d.hasFile(relayFile(name)) {
		if r, seed, err = d.openRelay(name); err != nil {
			return spec, err
		}
		admins = r.To
	}
	if len(settings.Admins) > 0 {
		if fromFiles, _ := d.relayAdmins(nil); len(fromFiles) > 0 {
			return spec, api.UsageError(errors.New("--admin does not apply, because base.yaml lists the admins in p2p.users"))
		}
		admins = settings.Admins
	}
	if admins, err = d.relayAdmins(admins); err != nil {
		return spec, err
	}
	if spec, err = (relay.Installation{Seed: seed, Address: settings.Address}).Spec(); err != nil {
		return spec, api.UsageError(err)
	}
	r.Relay = spec.Relay().String()
	r.IsLocal = settings.IsLocal
	return spec, d.saveRelay(name, r, seed, admins)
}

// UpdateRelayAdmins encrypts each relay's key to the present admins, and returns the files that it has changed.
func (d *Directory) UpdateRelayAdmins() (changed []string, errs error) {
	for _, name := range d.relayNames() {
		r, err := d.readRelay(name)
		if err != nil {
			continue // sending the roster reports it
		}
		admins, err := d.relayAdmins(r.To)
		if err != nil {
			return changed, err
		}
		if slices.Equal(r.To, admins) {
			continue
		}
		_, seed, err := d.openRelay(name)
		if err == nil {
			err = d.saveRelay(name, r, seed, admins)
		}
		errs = errors.Join(errs, err)
		if err == nil {
			changed = append(changed, d.Path(relayFile(name)))
		}
	}
	return changed, errs
}

// ExportRelay returns a new installation of a relay, with the directory's roster.
func (d *Directory) ExportRelay(name string) (relay.Installation, error) {
	r, seed, err := d.openRelay(name)
	if err := cmp.Or(err, d.checkDenials()); err != nil {
		return relay.Installation{}, err
	}
	return relay.NewInstallation(seed, r.spec.Address, d.roster(r.admins(), d.Sites())), nil
}

// relayLines describes the relays for a review.
func (d *Directory) relayLines() (lines []string) {
	for _, name := range d.relayNames() {
		r, _ := d.readRelay(name) // a malformed file shows as a change too
		lines = append(lines, fmt.Sprintf("%s %q local=%t serial=%d", name, r.Relay, r.IsLocal, r.Serial))
		for _, admin := range r.To {
			lines = append(lines, name+" admin "+quoteUnless(plainValue, admin))
		}
	}
	return lines
}

// RelayAddress adds the default port to HOST[:PORT].
func RelayAddress(host string) string {
	if _, _, err := net.SplitHostPort(host); err == nil {
		return host
	}
	return net.JoinHostPort(strings.Trim(host, "[]"), strconv.Itoa(witness.Port))
}
