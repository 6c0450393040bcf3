package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// ErrDeclined means that the plan was not confirmed. Nothing was changed.
var ErrDeclined = errors.New("not confirmed")

// Plan describes what Install is about to do.
type Plan struct {
	Device     Device
	Identity   image.Identity
	Partitions []Partition
}

// InstallOptions configures Install.
type InstallOptions struct {
	Device       string // a whole disk
	Image        string // reference (image.Parse)
	Bundle       string // as in DiskOptions; requires Image
	Options      image.Options
	Slot         string // the live system's slot file (upgrade.WriteSlot), used instead of Image
	OEM          string // the live system's /oem, copied to the disk; optional
	Config       []byte // as in DiskOptions
	Firmware     Firmware
	ExtraCmdline string // appended to every kernel command line
	Sizes        Sizes
	// OEMFiles returns additional files for /oem, keyed by path. It is called after all slow steps, and may be nil.
	OEMFiles func() map[string][]byte
	Progress func(image.Progress)
	// Confirm is called with the plan before anything is changed. If it returns false, Install returns ErrDeclined.
	Confirm func(Plan) (bool, error)
	// Step is called after each step is synced to disk. Tests simulate power cuts there.
	Step func(name string)

	bundle bundleFile
}

// Install overwrites a disk of the running machine with a bootable system. It returns ErrInUse for a busy disk before
// it downloads anything. After an interruption the disk does not boot, and Install can be called again.
func Install(ctx context.Context, o InstallOptions) (r Result, err error) {
	if _, err := ParseFirmware(string(o.Firmware)); err != nil {
		return r, err
	}
	if o.Slot != "" {
		s, err := sourceFromSlot(o.Slot)
		if err != nil {
			return r, fmt.Errorf("install: %w", err)
		}
		return o.write(ctx, s)
	}
	device, err := inspect(o.Device)
	if err == nil {
		_, err = device.bootFirmware(o.Firmware)
	}
	if err != nil {
		return r, fmt.Errorf("install: %w", err)
	}
	return withImage(ctx, o.Image, o.Bundle, o.Options, func(img upgrade.Image, b bundleFile) (Result, error) {
		o.bundle = b
		return install(ctx, o, img)
	})
}

func install(ctx context.Context, o InstallOptions, img upgrade.Image) (Result, error) {
	if err := img.Pull(ctx); err != nil {
		return Result{}, fmt.Errorf("install on %s: %w", o.Device, err)
	}
	return o.write(ctx, sourceFromImage(img, o.bundle))
}

// write confirms the plan and writes the disk.
func (o InstallOptions) write(ctx context.Context, s slotSource) (r Result, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("install on %s: %w", o.Device, err)
		}
	}()
	device, err := inspect(o.Device)
	if err != nil {
		return r, err
	}
	if o.Slot != "" {
		if err := checkInitrdFinds("/", device.Path); err != nil {
			return r, err
		}
	}
	if o.Firmware, err = o.Firmware.ForPlatform(s.identity.Platform); err != nil {
		return r, err
	}
	if o.Firmware, err = device.bootFirmware(o.Firmware); err != nil {
		return r, err
	}
	r = Result{Identity: s.identity, Bundle: s.bundle.version, Size: device.Size, Device: device}
	o.Sizes.bundle = s.bundle.size
	if r.Partitions, err = planLayout(device.Size, s.size, o.Sizes); err != nil {
		return r, err
	}
	if _, err := (grub.Env{ExtraCmdline: o.ExtraCmdline}).Encode(); err != nil {
		return r, err
	}
	ok, err := o.Confirm(Plan{device, r.Identity, r.Partitions})
	if err == nil && !ok {
		err = fmt.Errorf("%w; nothing was changed", ErrDeclined)
	}
	if err != nil {
		return r, err
	}
	return r, withExclusiveOpen(device.Path, func(*os.File) error {
		w := writer{
			disk: device.Path, source: s, oem: o.OEM, config: o.Config, extraCmdline: o.ExtraCmdline, firmware: o.Firmware,
			oemFiles: o.OEMFiles,
		}
		return w.write(ctx, r, o.Step, o.Progress)
	})
}

// JoinCmdline joins kernel command line fragments, and skips those that are already present.
func JoinCmdline(parts ...string) string {
	all := ""
	for _, part := range parts {
		if part = strings.TrimSpace(part); !strings.Contains(" "+all+" ", " "+part+" ") {
			all = strings.TrimSpace(all + " " + part)
		}
	}
	return all
}
