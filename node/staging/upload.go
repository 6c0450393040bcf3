package staging

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// uploadPrefix begins the reference by which a worker opens the agent's descriptor of an upload.
const uploadPrefix = imageref.Layout + ":/proc/"

// StageUpload is like [Client.StageTarget] for an OCI archive of size bytes. It keeps the archive in an unlinked file in
// dir, so that not even a power cut leaves it behind. dir must be on the disk of the image cache. If that lacks the
// space, the error is an [image.NoSpaceError], and nothing is read.
func (c Client) StageUpload(ctx context.Context, dir string, archive io.Reader, size int64) (rollout.Image, error) {
	const maxSize = 1 << 40
	if size <= 0 || size > maxSize {
		return rollout.Image{}, invalid(fmt.Errorf("an archive cannot have %d bytes", size))
	}
	needed := 2 * size // the cache gets a copy
	err := image.CheckSpace(dir, needed+minFreeBytes, "select another master with --node")
	if err != nil && !image.FitsInReserve(dir, needed) {
		return rollout.Image{}, err
	}
	f, err := os.CreateTemp(dir, "upload-")
	if err != nil {
		return rollout.Image{}, err
	}
	defer f.Close() // discards the data
	if err := os.Remove(f.Name()); err != nil {
		return rollout.Image{}, err
	}
	if _, err := io.CopyN(f, archive, size); err != nil {
		return rollout.Image{}, fmt.Errorf("receive the archive: %w", err)
	}
	source := fmt.Sprintf("%s%d/fd/%d", uploadPrefix, os.Getpid(), f.Fd())
	target, err := c.StageTarget(ctx, source, 0)
	if failure, ok := errors.AsType[*workerError](err); ok {
		failure.Message = strings.ReplaceAll(failure.Message, source, "archive")
	}
	return target, err
}
