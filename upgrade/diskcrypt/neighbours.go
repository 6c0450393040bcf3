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

// lookForCards is how often somebody looks for cards that are still off. Those on USB may come late.
const lookForCards = time.Second

// meetNeighbours makes this machine one that others hear, and that answers them, until ctx ends. A whole site may be
// waiting, and its machines open each other. Where a system runs, it has a network, and muster-unlock.service answers.
func (k *Keys) meetNeighbours(ctx context.Context, lock *unlock.Lock) {
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		return
	}
	k.meet.Do(func() {
		// As in loadModules, what is missing shows later.
		_ = k.run(ctx, tool{name: "modprobe", args: append([]string{"--all", "--quiet"}, boot.NetworkModules...)})
		k.background.Go(func() { switchCardsOn(ctx) })
		k.background.Go(func() {
			if err := lock.Serve(ctx, slog.New(slog.DiscardHandler)); err != nil {
				k.Tell(err.Error())
			}
		})
	})
}

// Answer helps other machines to open their disks until ctx ends, while the system runs.
func Answer(ctx context.Context, oem string, log *slog.Logger) error {
	k := newKeys(oem)
	chip, err := k.chip()
	if err != nil {
		return err
	}
	lock, err := unlock.Open(k.file(lockFile), chip)
	if err := errors.Join(err, chip.Close()); err != nil { // only asking takes the chip
		return err
	}
	return lock.Serve(ctx, log)
}

// KeyPath is where a running machine has the key of its disk, encrypted with the disk.
func KeyPath(oem string) string {
	k := newKeys(oem)
	return k.kept()
}

// Wait returns when this machine answers no neighbours any more: at once if it has none, else when the context of Open has
// ended and the network cards are as they were.
func (k *Keys) Wait() { k.background.Wait() }

// switchCardsOn gives all wired cards a link. They need no address: the kernel gives each one for its link alone. Afterwards
// they are off again, since udev renames no card that is on.
func switchCardsOn(ctx context.Context) {
	on := map[int]netlink.Link{}
	defer func() {
		for _, card := range on {
			_ = netlink.LinkSetDown(card) // it may have been pulled out
		}
	}()
	tick := time.NewTicker(lookForCards)
	defer tick.Stop()
	for {
		cards, _ := netlink.LinkList() // asked again soon
		for _, card := range cards {
			own := card.Attrs()
			if on[own.Index] != nil || own.Flags&net.FlagUp != 0 || !interfaceOf(own.Name).isCard() {
				continue
			}
			if netlink.LinkSetUp(card) == nil {
				on[own.Index] = card
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
