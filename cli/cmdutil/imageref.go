package cmdutil

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
)

// ReferenceForms describes the forms of an IMAGE argument, for help texts.
const ReferenceForms = `IMAGE is one of:
  [oci:]NAME[:TAG][@DIGEST]   an image in a registry
  ocifile:PATH[:NAME]         an OCI layout or archive, or the output of docker save
  dir:PATH                    a root file system in a directory
  file:PATH                   a root file system in a tar archive, optionally compressed`

// StageFunc stages and verifies an image on this machine. rate limits the download, in bytes per second.
type StageFunc func(ref string, rate int64) (rollout.Image, error)

// ImageName formats an image's version and short digest for display.
func ImageName(version, id string) string {
	short := fmt.Sprintf("sha256:%.12s", strings.TrimPrefix(id, "sha256:"))
	if version == "" {
		return short
	}
	return version + " (" + short + ")"
}
