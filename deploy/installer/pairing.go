package installer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/pairing"
)

// PairingSource returns a source that displays a pairing code on screen and waits for `muster deploy pair`.
func (i *Installer) PairingSource(screen io.Writer) Source {
	return func(ctx context.Context) ([]byte, error) {
		r, err := pairing.Wait(ctx, pairing.Options{
			Show:     func(s pairing.Screen) { fmt.Fprintf(screen, "\n%s%s", s, i.driverWarnings()) },
			Validate: func(r pairing.Request) error { return i.checkRequest(ctx, r) },
		})
		i.confirmedDisk = r.Erase
		return r.Config, err
	}
}

// checkRequest returns an error if the installation could not start with this request. The sender may be far from the
// machine's console, so a problem with the disks is reported to it, along with the disks that it can select.
func (i *Installer) checkRequest(ctx context.Context, r pairing.Request) error {
	c, err := i.loadConfig(ctx, r.Config)
	switch {
	case err != nil:
		return err
	case !isNodeConfig(c):
		return errors.New("p2p.network_token is not set")
	case !c.Install.Auto:
		return nil
	}
	return i.checkDisks(c.Install, r.Erase)
}

// checkDisks returns a [pairing.DiskError] unless the settings or the confirmed ID select a disk.
func (i *Installer) checkDisks(settings config.Install, confirmed string) error {
	selector := diskSelector(settings, confirmed)
	_, cause := i.Choose(LiveSlotFile, selector)
	if cause == nil {
		return nil
	}
	candidates, err := i.Candidates(LiveSlotFile, selector.Sizes)
	reason := i.driverWarnings() + errors.Join(cause, err).Error()
	refusal := &pairing.DiskError{Reason: strings.ReplaceAll(reason, "\n", " ")}
	for _, d := range candidates {
		contents := d.Contents
		if d.Installed {
			contents = []string{"a Muster installation, with its node's identity and volumes"}
		}
		refusal.Disks = append(refusal.Disks, pairing.Disk{
			ID: d.ID, Path: d.Path, Model: d.Model, Size: d.Size, Contents: contents, Problem: d.Problem,
		})
	}
	return refusal
}
