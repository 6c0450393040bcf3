package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/muster-edge/muster/internal/process"
)

// Logs copies a node's agent log, across all restarts, to w. With follow, it continues until ctx is done or the lab is
// taken down; neither is an error.
func (l *Lab) Logs(ctx context.Context, name string, w io.Writer, follow bool) error {
	if _, _, err := l.findNode(name); err != nil {
		return err
	}
	f, err := os.Open(l.logPath(name))
	if err != nil {
		return fmt.Errorf("read the logs of %s: %w", name, err)
	}
	defer f.Close()
	for {
		if _, err := io.Copy(w, f); err != nil {
			return fmt.Errorf("read the logs of %s: %w", name, err)
		}
		if !follow {
			return nil
		}
		if err := process.Sleep(ctx, pollInterval); err != nil {
			return nil // cancellation is the normal way to stop following
		}
		if _, err := os.Stat(l.logPath(name)); errors.Is(err, os.ErrNotExist) {
			return nil
		}
	}
}
