package diskcrypt

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// nicPollInterval is how often somebody looks for cards that are still off. Those on USB may come late.
const nicPollInterval = time.Second

// servePeers makes this machine one that others hear, and that answers them, until ctx ends. A whole site may be
// waiting, and its machines open each other. Where a system runs, it has a network, and muster-unlock.service answers.
func (k *Keys) servePeers(ctx context.Context, lock *unlock.Lock) {
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		return
	}
	k.serveOnce.Do(func() {
		// As in loadModules, what is missing shows later.
		_ = k.run(ctx, toolCommand{name: "modprobe", args: append([]string{"--all", "--quiet"}, boot.NetworkModules...)})
		k.background.Go(func() { bringUpNICs(ctx) })
		k.background.Go(func() {
			if err := lock.Serve(ctx, slog.New(slog.DiscardHandler)); err != nil {
				k.Notify(err.Error())
			}
		})
	})
}

// Serve helps other machines to open their disks until ctx ends, while the system runs.
func Serve(ctx context.Context, oem string, log *slog.Logger) error {
	k := newKeys(oem)
	sealer, err := k.openSealer()
	if err != nil {
		return err
	}
	lock, err := unlock.Open(k.path(lockFile), sealer)
	if err := errors.Join(err, sealer.Close()); err != nil { // only asking takes the chip
		return err
	}
	return lock.Serve(ctx, log)
}

// Wait returns when this machine answers no neighbours any more: at once if it has none, else when the context of Open has
// ended and the network cards are as they were.
func (k *Keys) Wait() { k.background.Wait() }

// bringUpNICs gives all wired cards a link. They need no address: the kernel gives each one for its link alone. Afterwards
// they are off again, since udev renames no card that is on.
func bringUpNICs(ctx context.Context) {
	on := map[int]netlink.Link{}
	defer func() {
		for _, nic := range on {
			_ = netlink.LinkSetDown(nic) // it may have been pulled out
		}
	}()
	tick := time.NewTicker(nicPollInterval)
	defer tick.Stop()
	for {
		nics, _ := netlink.LinkList() // asked again soon
		for _, nic := range nics {
			attrs := nic.Attrs()
			if on[attrs.Index] != nil || attrs.Flags&net.FlagUp != 0 || !newSysInterface(attrs.Name).isWiredNIC() {
				continue
			}
			if netlink.LinkSetUp(nic) == nil {
				on[attrs.Index] = nic
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
