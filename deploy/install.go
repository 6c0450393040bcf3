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

// ErrDeclined says that nobody confirmed the plan. Nothing was changed.
var ErrDeclined = errors.New("not confirmed")

// Plan is what Install will do.
type Plan struct {
	Device     Device
	Identity   image.Identity
	Partitions []Partition
}

// InstallOptions say what Install puts where.
type InstallOptions struct {
	Device       string // a whole disk
	Image        string // reference (image.Parse)
	Options      image.Options
	Slot         string // a slot file (upgrade.WriteSlot) in place of Image: the one that a live system runs from
	OEM          string // the folder /oem of a live system, whose files the disk gets, too; empty: none
	PreservedDir string // a folder that COS_PERSISTENT begins as a copy of; empty, or not there: none
	Config       []byte // as in DiskOptions
	Firmware     Firmware
	ExtraCmdline string // appended to every kernel command line
	Sizes        Sizes
	// OEMFiles returns more files for /oem, by path. It is asked when all that takes long is done; nil: none.
	OEMFiles func() map[string][]byte
	Progress func(image.Progress)
	// Confirm is shown the plan before anything is changed; false ends with ErrDeclined.
	Confirm func(Plan) (bool, error)
	// Step is told each step that is done and on the disk; tests cut the power there.
	Step func(name string)
}

// Install makes the disk of a running machine bootable, over whatever was on it. A disk in use is refused (ErrInUse)
// before anything is fetched. When it is cut off, the disk boots nothing and Install can be called again.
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
	return withImage(ctx, o.Image, o.Options, func(img upgrade.Image) (Result, error) { return install(ctx, o, img) })
}

func install(ctx context.Context, o InstallOptions, img upgrade.Image) (Result, error) {
	if err := img.Pull(ctx); err != nil {
		return Result{}, fmt.Errorf("install on %s: %w", o.Device, err)
	}
	return o.write(ctx, sourceFromImage(img))
}

// write asks for confirmation and makes the disk.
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
	if o.Firmware, err = o.Firmware.ForPlatform(s.identity.Platform); err != nil {
		return r, err
	}
	if o.Firmware, err = device.bootFirmware(o.Firmware); err != nil {
		return r, err
	}
	r = Result{Identity: s.identity, Size: device.Size}
	if r.Partitions, err = planLayout(device.Size, s.size, o.Sizes.forSectors(device.SectorSize)); err != nil {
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
			oemFiles: o.OEMFiles, preservedDir: o.PreservedDir,
		}
		return w.write(ctx, r, o.Step, o.Progress)
	})
}

// JoinCmdline joins what several have to append to a kernel's command line. What two of them say is in it once.
func JoinCmdline(parts ...string) string {
	all := ""
	for _, part := range parts {
		if part = strings.TrimSpace(part); !strings.Contains(" "+all+" ", " "+part+" ") {
			all = strings.TrimSpace(all + " " + part)
		}
	}
	return all
}
