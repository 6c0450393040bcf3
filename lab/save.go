package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/process"
)

// Save powers off all nodes and copies them into dir, which must exist. Any number of labs can then start from that
// copy with [Options.Saved].
func (l *Lab) Save(ctx context.Context, dir string) error {
	return l.update(ctx, func(s *state) error {
		if err := l.powerOff(ctx, s, s.Nodes); err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Join(dir, "nodes"), 0o755); err != nil {
			return err
		}
		for _, n := range s.Nodes {
			if err := copyExactly(ctx, l.NodeDir(n.Name), filepath.Join(dir, "nodes", n.Name)); err != nil {
				return fmt.Errorf("save %s: %w", n.Name, err)
			}
		}
		return s.save(dir)
	})
}

// loadSaved gives a new node the data and hardware ID of its namesake in Options.Saved, if there is one.
func (l *Lab) loadSaved(ctx context.Context, n *node) error {
	if l.opts.Saved == "" {
		return nil
	}
	saved, err := loadState(l.opts.Saved)
	if err != nil || n.Number > len(saved.Nodes) {
		return err
	}
	n.HardwareID = saved.Nodes[n.Number-1].HardwareID
	if err := copyExactly(ctx, filepath.Join(l.opts.Saved, "nodes", n.Name), l.NodeDir(n.Name)); err != nil {
		return fmt.Errorf("load the saved data of %s: %w", n.Name, err)
	}
	return nil
}

// copyExactly copies a file or directory. Unlike copyTree it keeps holes, and modification times, which K3s compares with
// those in its datastore.
func copyExactly(ctx context.Context, from, to string) error {
	return process.Run(ctx, "cp", "--archive", "--sparse=always", "--reflink=auto", "--no-target-directory", from, to)
}
