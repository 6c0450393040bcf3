package network

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
)

const (
	// uplinkPatience is for how long a plugged link without an address is left to DHCP.
	uplinkPatience = 30 * time.Second
	// uplinkProbe is how often the neighbours are asked whether an address that this
	// machine took again is another's by now.
	uplinkProbe = time.Minute
	// twinProbe is how often they are asked whether one of them has an address of this machine, too. It costs them three
	// packets each time.
	twinProbe = 10 * time.Minute
)

// Uplink gives a link the address back that it last had, when nothing gives it one and
// nobody of the site is heard: after a power cut the router may stay dead, or start
// later than the site. The address goes as soon as there is another.
type Uplink struct {
	Path string // of the file that holds the addresses that this machine last had on its links
	// Own returns this machine's addresses, without those that are on it for the time being.
	Own func() ([]netip.Prefix, error)
	// Known is, of such addresses, the one that Kubernetes knows this node by.
	Known func([]netip.Prefix) netip.Addr
	// Heard tells whether another node is seen alive.
	Heard   func() bool
	Event   func(kind, what, reason string)
	Changed func()
	Log     *slog.Logger

	bare   time.Time // since when a plugged link has no address, and nobody is heard
	probed time.Time // when the neighbours were last asked for an address that was put back

	compared time.Time       // when they were last asked for those that this machine was given
	given    []iface.Address // as it was then
	twins    []string        // what was said of that
}

// Run looks at the links.
func (u *Uplink) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	now, err := iface.Addresses()
	if err != nil {
		return nil, err
	}
	own, err := u.Own()
	if err != nil {
		return nil, err
	}
	// One of its own, without a network, moves from machine to machine.
	now = slices.DeleteFunc(now, func(x iface.Address) bool {
		return x.Prefix.IsSingleIP() || !slices.Contains(own, x.Prefix)
	})
	former, err := readUplinks(u.Path)
	if err != nil {
		u.Log.Warn("the addresses that this machine last had are not known", "error", err)
	}
	given := slices.DeleteFunc(slices.Clone(now), func(x iface.Address) bool { return x.Restored })
	if err := keepUplinks(u.Path, former, given); err != nil {
		return nil, err
	}
	waiting, err := u.review(ctx, now, given)
	if err == nil {
		err = u.compare(ctx, given)
	}
	waiting = append(waiting, u.twins...)

	bare := slices.DeleteFunc(former, func(x iface.Address) bool { return served(now, x) || !iface.Plugged(x.Link) })
	if len(given) > 0 && (!s.OnMesh || s.IsSingleNode()) {
		// That nobody is heard says nothing here: only what Kubernetes knows this node by is missed.
		known := u.Known(own)
		bare = slices.DeleteFunc(bare, func(x iface.Address) bool { return x.Prefix.Addr() != known })
	}
	if len(bare) == 0 || s.OnMesh && u.Heard() {
		u.bare = time.Time{}
		return waiting, err
	}
	if u.bare.IsZero() {
		u.bare = time.Now()
	}
	left := uplinkPatience - time.Since(u.bare)
	for _, x := range bare {
		if left > 0 {
			waiting = append(waiting, fmt.Sprintf("%s has no address: in %s this node takes %s again, which it had",
				x.Link, left.Round(time.Second), x.Prefix.Addr()))
			continue
		}
		sentence, failed := u.restore(ctx, x)
		if err = errors.Join(err, failed); sentence != "" {
			waiting = append(waiting, sentence)
		}
	}
	return waiting, err
}

// review gives up what was put back where the machine has another address by
// now, or another machine has it.
func (u *Uplink) review(ctx context.Context, now, given []iface.Address) ([]string, error) {
	var waiting []string
	ask := time.Since(u.probed) >= uplinkProbe
	for _, x := range now {
		if !x.Restored {
			continue
		}
		why := "there is another address"
		over := served(given, x)
		if !over && ask {
			u.probed = time.Now()
			holder, err := iface.Holder(ctx, x.Link, x.Prefix.Addr(), true)
			if err != nil {
				return waiting, err
			}
			over, why = holder != nil, "it is another machine's now"
		}
		if !over {
			waiting = append(waiting, fmt.Sprintf(
				"nobody gives %s an address (DHCP): this node goes on with %s, which it had", x.Link, x.Prefix.Addr()))
			continue
		}
		if err := iface.GiveUp(x); err != nil {
			return waiting, err
		}
		u.Event("uplink", fmt.Sprintf("%s gives up %s", x.Link, x.Prefix), why)
	}
	return waiting, nil
}

// compare looks for machines that have an address of this one, too. Each loses connections to the other, now and then.
func (u *Uplink) compare(ctx context.Context, given []iface.Address) error {
	pause := twinProbe
	if len(u.twins) > 0 || !slices.Equal(u.given, given) {
		pause = uplinkProbe
	}
	if time.Since(u.compared) < pause {
		return nil
	}
	u.compared, u.given, u.twins = time.Now(), given, nil
	for _, x := range given {
		if !iface.Plugged(x.Link) {
			continue
		}
		holder, err := iface.Holder(ctx, x.Link, x.Prefix.Addr(), true)
		if err != nil {
			return err
		}
		if holder != nil {
			u.twins = append(u.twins, fmt.Sprintf("another machine on %s (%s) has the address %s, too, and each gets packets of "+
				"the other: give one of them another address", x.Link, holder, x.Prefix.Addr()))
		}
	}
	return nil
}

func (u *Uplink) restore(ctx context.Context, x iface.Address) (string, error) {
	address := x.Prefix.Addr()
	holder, err := iface.Holder(ctx, x.Link, address, false)
	if err != nil {
		return "", err
	}
	if holder != nil {
		return fmt.Sprintf("nobody gives %s an address (DHCP), and %s, which it had, is another machine's now",
			x.Link, address), nil
	}
	if err := iface.Restore(x); err != nil {
		return "", err
	}
	u.probed = time.Now()
	u.Log.Warn("this machine takes an address that it had, as nobody gives it one",
		"address", x.Prefix, "interface", x.Link)
	u.Event("uplink", fmt.Sprintf("%s has %s again", x.Link, x.Prefix), "nobody gives it an address")
	u.Changed()
	return "", iface.Announce(x.Link, address)
}

// served tells whether the link of x has an address among all, or another link has
// one of the same network: two ways there would be one too many.
func served(all []iface.Address, x iface.Address) bool {
	return on(all, x.Link) ||
		slices.ContainsFunc(all, func(y iface.Address) bool { return y.Prefix.Overlaps(x.Prefix) })
}

func on(all []iface.Address, link string) bool {
	return slices.ContainsFunc(all, func(x iface.Address) bool { return x.Link == link })
}

func readUplinks(path string) ([]iface.Address, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var all []iface.Address
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return slices.DeleteFunc(all, func(x iface.Address) bool {
		return !x.Prefix.IsValid() || !x.Prefix.Addr().Is4()
	}), nil
}

// keepUplinks notes what links have now. Of one that has nothing now, what it had is
// kept.
func keepUplinks(path string, former, given []iface.Address) error {
	after := slices.DeleteFunc(slices.Clone(former), func(x iface.Address) bool { return on(given, x.Link) })
	for _, x := range given {
		if !on(after, x.Link) { // one each: the first is what packets leave with
			after = append(after, x)
		}
	}
	slices.SortFunc(after, func(x, y iface.Address) int { return cmp.Compare(x.Link, y.Link) })
	if slices.Equal(former, after) {
		return nil
	}
	if err := durable.WriteJSON(path, after); err != nil {
		return fmt.Errorf("note this machine's addresses: %w", err)
	}
	return nil
}
