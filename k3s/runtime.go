package k3s

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/boltfile"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s/upstream"
)

// runtimeCheck is the last inspection of containerd's and the kubelet's state.
type runtimeCheck struct {
	inCrashLoop bool  // it took place during the current crash loop
	err         error // why damage was not repaired
}

// repairCrashingRuntime inspects the runtime's state once in each crash loop, and stops K3s if that needs a repair. The
// caller holds opMu, and starts K3s again.
func (d *Driver) repairCrashingRuntime(ctx context.Context, role Role) error {
	now := d.State()
	if !now.CrashLooping || d.runtime.inCrashLoop {
		d.runtime.inCrashLoop = now.CrashLooping
		return nil
	}
	d.runtime.inCrashLoop = true
	if findContainerdDamage(d.opts.Root) == nil && len(damagedCheckpoints(d.opts.Root)) == 0 {
		return nil
	}
	if err := d.units.stop(ctx, role); err != nil {
		return err
	}
	d.repairRuntime(ctx) // it looks again, because containerd may have been writing
	return nil
}

// repairRuntime discards damaged state of containerd and the kubelet. K3s must be stopped.
func (d *Driver) repairRuntime(ctx context.Context) {
	d.runtime.err = d.repairContainerd(ctx)
	if damaged := damagedCheckpoints(d.opts.Root); len(damaged) > 0 {
		cause := &durable.CorruptError{File: damaged[0], Reason: "it is not JSON"}
		d.runtime.err = errors.Join(d.runtime.err, d.opts.Repairs.Begin("the kubelet's checkpoints", cause, damaged...))
	}
}

func damagedCheckpoints(root string) (damaged []string) {
	paths, _ := filepath.Glob(root + upstream.KubeletCheckpoints) // the pattern is valid
	for _, path := range paths {
		if text, err := os.ReadFile(path); err == nil && !json.Valid(text) {
			damaged = append(damaged, path)
		}
	}
	return damaged
}

// repairContainerd makes a damaged containerd start afresh. K3s then imports its archives again, and pods pull their
// images. Volumes are elsewhere.
func (d *Driver) repairContainerd(ctx context.Context) error {
	root := d.opts.Root
	if damage := findContainerdDamage(root); damage != nil {
		if err := os.Truncate(root+upstream.ImportCache, 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := d.opts.Repairs.Begin("containerd's state", damage, root+upstream.ContainerdDir); err != nil {
			return err
		}
	}
	// Only the databases and the log are kept, because the disk may have no space for two copies of every image.
	aside := strings.NewReplacer(upstream.ContainerdDir, upstream.ContainerdDir+repair.Suffix).Replace
	if exists(root+upstream.ContainerdDir) || !exists(root+aside(upstream.ContainerdDir)) {
		return nil
	}
	if exists(root + upstream.ContainerdStateDir) { // a forgotten pod would share its volume with its replacement
		if err := d.machine().KillAll(ctx, d.opts.Log); err != nil {
			return fmt.Errorf("stop the pods of the damaged containerd: %w", err)
		}
	}
	return removeMatching(root, upstream.ContainerdStateDir, aside(upstream.SnapshotsDir), aside(upstream.ContentDir))
}

// findContainerdDamage returns nil unless it has proof, because a site without an uplink may be unable to pull its
// images again.
func findContainerdDamage(root string) *durable.CorruptError {
	var layers []string
	metadataErr := boltfile.Walk(root+upstream.ContainerdMetadata, func(path []string, value []byte) {
		if isLayer, _ := filepath.Match("v1/*/snapshots/overlayfs/sha256:*/name", strings.Join(path, "/")); isLayer {
			layers = append(layers, string(value))
		}
	})
	unpacked := map[string]bool{}
	snapshotsErr := boltfile.Walk(root+upstream.SnapshotMetadata, func(path []string, _ []byte) {
		if len(path) > 2 && path[1] == "snapshots" {
			unpacked[path[2]] = true
		}
	})
	err := errors.Join(metadataErr, snapshotsErr)
	if damage, ok := errors.AsType[*durable.CorruptError](err); ok {
		return damage
	}
	files, _ := os.ReadDir(root + upstream.SnapshotsDir) // missing before the first start
	if errors.Is(err, fs.ErrNotExist) && len(files) > 0 {
		return &durable.CorruptError{File: upstream.ContainerdDir, Reason: "a database is missing"}
	}
	for _, name := range layers {
		if err == nil && !unpacked[name] {
			return &durable.CorruptError{File: upstream.SnapshotMetadata, Reason: "it lacks an unpacked layer"}
		}
	}
	return nil
}
