package release

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/fetch"
)

const (
	// maxDownloadSize limits a download, in bytes. K3s v1.36 is about 80 MB, and its images 200 MB.
	maxDownloadSize = 1 << 30
	// stallTimeout aborts a download that makes no progress. A slow download has no time limit.
	stallTimeout = 30 * time.Second
	// partialPrefix starts the names of unfinished downloads, because all final names start with "k3s".
	partialPrefix = ".k3s"
)

// ErrChecksum marks a complete download with the wrong checksum.
var ErrChecksum = errors.New("checksum")

// downloader downloads a file of a release.
type downloader struct {
	client *http.Client
	stall  time.Duration
	max    int64
	// progress, if set, receives the bytes downloaded and the total, which is -1 if unknown.
	progress func(done, total int64)
}

// fetch downloads a URL and atomically writes it to path if its SHA-256 is want.
func (d downloader) fetch(ctx context.Context, from string, want []byte, path string, perm os.FileMode) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(d.stall, func() { cancel(fmt.Errorf("no data received for %s", d.stall)) })
	defer stall.Stop()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, from, nil)
	if err != nil {
		return err
	}
	response, err := d.client.Do(request)
	if err != nil {
		return requestError(ctx, err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fetch.StatusError(response)
	}
	if err := removePartials(filepath.Dir(path)); err != nil {
		return err
	}
	return durable.Write(path, perm, func(w io.Writer) error {
		sum := sha256.New()
		received := int64(0)
		body := &progressReader{r: io.LimitReader(response.Body, d.max+1), progress: func(n int) {
			stall.Reset(d.stall)
			if received += int64(n); d.progress != nil {
				d.progress(received, response.ContentLength)
			}
		}}
		n, err := io.Copy(io.MultiWriter(w, sum), body)
		if err != nil {
			return fmt.Errorf("download from %s: %w", fetch.DescribeRoute(response.Request.URL), contextCause(ctx, err))
		}
		if n > d.max {
			return fmt.Errorf("the download exceeds %d bytes", d.max)
		}
		if got := sum.Sum(nil); !bytes.Equal(got, want) {
			return fmt.Errorf("%w is %x, want %x; nothing was installed", ErrChecksum, got, want)
		}
		return nil
	})
}

// removePartials removes downloads that a power cut interrupted.
func removePartials(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	leftovers, err := filepath.Glob(filepath.Join(dir, partialPrefix+"*"))
	if err != nil {
		return err
	}
	for _, leftover := range leftovers {
		if err := os.Remove(leftover); err != nil {
			return err
		}
	}
	return nil
}

// requestError describes a failed request by its server and, if it was cancelled, by the cause of that.
func requestError(ctx context.Context, err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		urlErr.Err = contextCause(ctx, urlErr.Err)
	}
	return fetch.CleanError(err)
}

// contextCause returns the cause of ctx's cancellation if there is one, and err otherwise.
func contextCause(ctx context.Context, err error) error {
	return cmp.Or(context.Cause(ctx), err)
}

// progressReader calls progress after each read that returns data.
type progressReader struct {
	r        io.Reader
	progress func(n int)
}

func (w *progressReader) Read(p []byte) (int, error) {
	n, err := w.r.Read(p)
	if n > 0 {
		w.progress(n)
	}
	return n, err
}
