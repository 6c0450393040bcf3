package api

import (
	"fmt"
	"slices"
	"strings"
)

// UnknownVolumes stands for the local volumes of a node while Kubernetes cannot list them.
const UnknownVolumes = "unknown"

// CheckVolumeLoss returns an error that wraps [ErrRefused] unless each lost volume is confirmed by name.
func CheckVolumeLoss(lost, confirmed []string) error {
	if !slices.ContainsFunc(lost, func(name string) bool { return !slices.Contains(confirmed, name) }) {
		return nil
	}
	cause := "the data in these local volumes would be lost: " + strings.Join(lost, ", ")
	if slices.Contains(lost, UnknownVolumes) {
		cause = "the node may have local volumes, and Kubernetes cannot be asked which"
	}
	return fmt.Errorf("%w: %s. Nothing was changed. To confirm, add --lose-volumes %s",
		ErrRefused, cause, strings.Join(lost, ","))
}
