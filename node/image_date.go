package node

import (
	"os"
	"time"

	"github.com/muster-edge/muster/upgrade/rootfs"
)

// imageDate returns the day of the image's newest Debian package, which deploy/os/build records in os-release. It
// returns the zero time if that file does not say. A build time would not do: a reproducible image has none, and a
// derived image's would make old packages look new.
func imageDate(osRelease string) time.Time {
	text, _ := os.ReadFile(osRelease) // an unreadable file has no date
	date, _ := time.Parse(time.DateOnly, rootfs.ParseOSRelease(text)["MUSTER_PACKAGES_DATE"])
	return date
}
