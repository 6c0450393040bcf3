package cmdutil

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
)

// ReferenceForms describes the forms of REF, for help texts.
const ReferenceForms = `  oci:NAME[:TAG][@DIGEST]   in a registry
  ocifile:PATH[:NAME]       an OCI layout (folder or tar), or what docker or podman save
                            writes; NAME chooses one of several images
  dir:PATH                  a root tree
  file:PATH                 a tar of a root tree, plain or compressed`

// StageFunc stages and verifies an image on this machine. It returns the image and the download rate limit for other
// nodes.
type StageFunc func(ref string) (image rollout.Image, rate int64, err error)

// ImageName formats an image's version and short digest for display.
func ImageName(version, id string) string {
	short := fmt.Sprintf("sha256:%.12s", strings.TrimPrefix(id, "sha256:"))
	if version == "" {
		return short
	}
	return version + " (" + short + ")"
}
