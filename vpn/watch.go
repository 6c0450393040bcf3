package vpn

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/internal/process"
)

// linkDebounceDelay batches the netlink events of an interface that is coming up.
const linkDebounceDelay = 300 * time.Millisecond

// watchLinks calls changed whenever the machine's addresses or link MTUs change, until ctx is done or a subscription
// ends.
func watchLinks(
	ctx context.Context, links <-chan netlink.LinkUpdate, addrs <-chan netlink.AddrUpdate, log *slog.Logger,
	changed func(),
) {
	before, _ := LocalPrefixes()
	mtuBefore := underlayMTU()
	for {
		select {
		case <-ctx.Done():
			return
		case u, ok := <-links:
			if !ok {
				return
			}
			if isOverlay(u.Attrs().Name) {
				continue
			}
		case u, ok := <-addrs:
			if !ok {
				return
			}
			isSame := func(p netip.Prefix) bool { return p.String() == u.LinkAddress.String() }
			if u.NewAddr && slices.ContainsFunc(before, isSame) { // the virtual IP is renewed twice a second
				continue
			}
		}
		if process.Sleep(ctx, linkDebounceDelay) != nil {
			return
		}
		for len(links) > 0 {
			<-links
		}
		for len(addrs) > 0 {
			<-addrs
		}
		// Of all link events, only address and MTU changes affect paths.
		now, err := LocalPrefixes()
		mtu := underlayMTU()
		if unchanged := slices.Equal(before, now) && mtu == mtuBefore; err != nil || unchanged {
			continue
		}
		before, mtuBefore = now, mtu
		log.Info("network interfaces changed", "addresses", fmt.Sprint(now), "mtu", mtu)
		changed()
	}
}
