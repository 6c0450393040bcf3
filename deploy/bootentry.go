package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strconv"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/contract"
)

// bootEntryLabel names the entry in the firmware's boot menu.
const bootEntryLabel = "Muster"

// Lines of efibootmgr's output. The asterisk marks an active entry.
var (
	bootEntryPattern = regexp.MustCompile(`(?m)^Boot([0-9A-F]{4})[* ] ` + bootEntryLabel + `(?:\t|$)`)
	bootOrderPattern = regexp.MustCompile(`(?m)^BootOrder: ([0-9A-F]{4})`)
)

// AddBootEntry makes an installed disk the first in this machine's UEFI boot order. Firmware need not look for the
// disk's loader by itself, and may prefer another OS. It does nothing with a BIOS, and for a removable drive, which may
// be meant for another machine.
func AddBootEntry(ctx context.Context, d Device) error {
	if !bootedWithUEFI() || d.Removable {
		return nil
	}
	return addBootEntry(d.Path, func(args ...string) (string, error) {
		return process.Output(ctx, "efibootmgr", args...)
	})
}

func addBootEntry(disk string, efibootmgr func(args ...string) (string, error)) error {
	list, err := efibootmgr()
	if err != nil {
		return err
	}
	// Each installation has new partition GUIDs, so earlier entries would accumulate until the NVRAM is full.
	for _, entry := range bootEntryPattern.FindAllStringSubmatch(list, -1) {
		if _, err := efibootmgr("--bootnum", entry[1], "--delete-bootnum"); err != nil {
			return fmt.Errorf("delete the entry of an earlier installation: %w", err)
		}
	}
	loader := `\EFI\BOOT\` + contract.EFILoader("linux/"+runtime.GOARCH)
	_, err = efibootmgr("--create", "--disk", disk, "--part", strconv.Itoa(partEFI+1), "--loader", loader,
		"--label", bootEntryLabel)
	if err != nil {
		return err
	}
	if list, err = efibootmgr(); err != nil {
		return err
	}
	entry, first := bootEntryPattern.FindStringSubmatch(list), bootOrderPattern.FindStringSubmatch(list)
	if entry == nil || first == nil || entry[1] != first[1] {
		return errors.New("the firmware did not put the entry first in its boot order")
	}
	return nil
}

func bootedWithUEFI() bool {
	_, err := os.Stat("/sys/firmware/efi")
	return err == nil
}
