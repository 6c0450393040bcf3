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

// nicPollInterval is how often to check for NICs that are still down. USB adapters may appear late.
const nicPollInterval = time.Second

// servePeers brings up the network and serves other machines until ctx is done, so that a whole site can unlock at
// once. It does nothing in a booted system, where muster-unlock.service does this.
func (k *Keys) servePeers(ctx context.Context, lock *unlock.Lock) {
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		return
	}
	k.serveOnce.Do(func() {
		// Errors are ignored, as in loadModules: a missing module causes an error where it is needed.
		args := append([]string{"--all", "--quiet", "--use-blacklist"}, boot.NetworkModules...)
		_ = k.run(ctx, toolCommand{name: "modprobe", args: args})
		k.background.Go(func() { bringUpNICs(ctx) })
		k.background.Go(func() {
			if err := lock.Serve(ctx, slog.New(slog.DiscardHandler)); err != nil {
				k.Notify(err.Error())
			}
		})
	})
}

// Serve helps other machines to unlock their disks until ctx is done. It is for the booted system.
func Serve(ctx context.Context, oem string, log *slog.Logger) error {
	k := newKeys(oem)
	sealer, err := k.openSealer()
	if err != nil {
		return err
	}
	lock, err := unlock.Open(k.path(lockFile), sealer)
	if err := errors.Join(err, sealer.Close()); err != nil { // only requests need the TPM
		return err
	}
	return lock.Serve(ctx, log)
}

// Wait blocks until this machine has stopped serving peers and has restored its NICs, which happens when Open's context
// is done. It returns immediately if there are no peers.
func (k *Keys) Wait() { k.background.Wait() }

// bringUpNICs brings up all wired NICs until ctx is done. Their link-local addresses suffice. It then brings them down
// again, because udev cannot rename an interface that is up.
func bringUpNICs(ctx context.Context) {
	on := map[int]netlink.Link{}
	defer func() {
		for _, nic := range on {
			_ = netlink.LinkSetDown(nic) // it may have been unplugged
		}
	}()
	tick := time.NewTicker(nicPollInterval)
	defer tick.Stop()
	for {
		nics, _ := netlink.LinkList() // retried on the next tick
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
