package k3s

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/etcd"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// resetTimeout bounds one reset, apart from the time to rewrite the datastore.
	resetTimeout = 5 * time.Minute
	// resetGracePeriod is how long K3s may take to exit after SIGTERM.
	resetGracePeriod = 20 * time.Second
	// resetOutputTail is the number of bytes of K3s's output that an error includes.
	resetOutputTail = 600
)

// ResetCluster implements Distro
// (docs.k3s.io/datastore/backup-restore#restoring-a-snapshot-to-existing-nodes).
func (d *Driver) ResetCluster(ctx context.Context, spec Spec) error {
	if !spec.usesOwnDatastore() || spec.ClusterInit {
		return errors.New("reset the cluster: only a server with existing local etcd data can be reset")
	}
	if err := spec.Validate(); err != nil {
		return err
	}
	d.opMu.Lock()
	defer d.opMu.Unlock()
	if err := errors.Join(checkUserConfig(d.opts.Root), spec.checkDisk(d.opts.Root)); err != nil {
		return err
	}
	if err := d.State().Datastore.Corruption; err != nil { // the caller retries, and reading all data is slow
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if err := d.stop(ctx); err != nil {
		return err
	}
	if err := checkDatastore(d.opts.Root); errors.Is(err, etcd.ErrCorrupt) {
		d.setCorruption(err)
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	// Otherwise etcd would drop acknowledged writes.
	marked, err := etcd.CommitAll(d.opts.Root + upstream.EtcdDir)
	if err != nil {
		return fmt.Errorf("reset the cluster: %w", err)
	}
	d.opts.Log.Info("marked all etcd WAL entries as committed", "entries", marked)
	return d.reset(ctx, spec, "")
}

// reset makes a stopped server the only member of its etcd, and restores snapshotFile unless that is "". The caller
// holds opMu.
func (d *Driver) reset(ctx context.Context, spec Spec, snapshotFile string) error {
	binary, err := d.binaries.Find(ctx)
	if err != nil {
		return err
	}
	args, err := spec.argv()
	if err != nil {
		return err
	}
	if err := spec.writeAdmissionFile(d.opts.Root); err != nil {
		return err
	}
	text, err := spec.render()
	if err != nil {
		return err
	}
	if _, err := durable.WriteIfChanged(d.opts.Root+configFile, text, 0o600); err != nil {
		return fmt.Errorf("write K3s configuration: %w", err)
	}
	// upstream.Passwd stays. K3s would write it in another line order, and after a failed reset refuse to start with it.
	if err := os.RemoveAll(d.opts.Root + upstream.ResetFlag); err != nil {
		return fmt.Errorf("reset the cluster: %w", err)
	}
	if err := removeEmptyFiles(d.opts.Root); err != nil {
		d.opts.Log.Warn("resetting the cluster although the cleanup of K3s's files failed", "error", err)
	}
	args = append([]string{string(Server), "--cluster-reset"}, args...)
	if snapshotFile != "" {
		args = append(args, upstream.RestoreArgs(snapshotFile)...)
	}
	ctx, cancel := context.WithTimeout(ctx, resetTimeout+rewriteTime(d.opts.Root, snapshotFile))
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Env = processEnv(os.Environ(), spec.environment())
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = resetGracePeriod
	err = cmd.Run()
	// The exit code matters only if K3s logged neither success nor an exit reason. Other errors in the log do not
	// indicate the result.
	switch {
	case strings.Contains(out.String(), upstream.ResetDone):
		err = nil
	case err == nil && upstream.ExitReason(out.String()) != "":
		err = errors.New("K3s exited before the reset was complete")
	}
	if err != nil {
		text := out.String()
		for _, secret := range []string{spec.ServerToken, spec.AgentToken} {
			text = strings.ReplaceAll(text, secret, "(token)")
		}
		return fmt.Errorf("reset the cluster: k3s server --cluster-reset: %w: %s",
			err, strings.TrimSpace(text[max(0, len(text)-resetOutputTail):]))
	}
	d.opts.Log.Info("reset the cluster to a single member")
	return nil
}
