package upgrade

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strconv"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// siteLevelFile, in Machine.Run, holds the site's feature level. It does not survive a reboot, so it never keeps a
// machine whose agent does not start from being repaired.
const siteLevelFile = "feature-level"

// SetSiteLevel makes Upgrade and Rollback refuse images below a feature level, until the machine reboots.
func (m *Machine) SetSiteLevel(level int) error {
	return durable.WriteFile(filepath.Join(m.Run, siteLevelFile), fmt.Appendln(nil, level), 0o644)
}

// checkLevel returns ErrRefused if the image in the slot file at path is too old for the site, unless o forces it. A
// machine that is too old itself may take any image that is no older than its own.
func (m *Machine) checkLevel(path string, o Options) error {
	running, _ := readIdentity(m.Root) // an unknown level requires nothing
	required := min(readLevel(m.Run, siteLevelFile), running.FeatureLevel)
	if required <= 1 || o.Force {
		return nil
	}
	id, err := ReadSlot(path)
	if err != nil || id.FeatureLevel >= required {
		return err
	}
	return fmt.Errorf("%w: %s has feature level %d, and cannot read the formats of level %d that the site uses. "+
		"Choose an image with a newer Muster", ErrRefused, displayName(id), max(1, id.FeatureLevel), required)
}

// featureLevel returns the feature level of the image's muster binary (muster internal features), or 0 if it is missing or
// invalid.
func featureLevel(tree string) int { return readLevel(tree, fileFeatures) }

func readLevel(dir, name string) int {
	data, err := rootfs.ReadFile(dir, name, 16)
	if err != nil {
		return 0
	}
	level, err := strconv.Atoi(string(bytes.TrimSpace(data)))
	if err != nil || level < 0 {
		return 0
	}
	return level
}
