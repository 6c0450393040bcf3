package cmdutil

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/roles/rollout"
)

// ReferenceForms is what REF may be, for help texts.
const ReferenceForms = `  oci:NAME[:TAG][@DIGEST]   in a registry
  ocifile:PATH[:NAME]       an OCI layout (folder or tar), or what docker or podman save
                            writes; NAME chooses one of several images
  dir:PATH                  a root tree
  file:PATH                 a tar of a root tree, plain or compressed`

// StageFunc writes an image beside this machine's own, which checks it, and returns how fast others are to fetch it.
type StageFunc func(ref string) (image rollout.Image, rate int64, err error)

// ImageName is an image as people know it.
func ImageName(version, id string) string {
	short := fmt.Sprintf("sha256:%.12s", strings.TrimPrefix(id, "sha256:"))
	if version == "" {
		return short
	}
	return version + " (" + short + ")"
}
