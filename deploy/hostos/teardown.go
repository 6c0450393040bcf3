package hostos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/vpn"
	"github.com/muster-edge/muster/vpn/firewall"
)

// Teardown stops the agent and everything that the node runs: K3s, pods, the mesh and its DNS servers. Data on disk is
// kept, so a restarted agent resumes as it would after a reboot.
func Teardown(ctx context.Context, runDir string, log *slog.Logger) error {
	_, err := teardown(ctx, runDir, false, log)
	return err
}

// Reset runs Teardown and removes the node's identity, its copy of the ledger and its Kubernetes data. Local pod
// volumes are moved to backupDir, which is "" if there were none. The downloads subdirectory of stateDir is kept,
// because it holds K3s and the machine may now be offline.
func Reset(ctx context.Context, runDir, stateDir, downloads string, log *slog.Logger) (backupDir string, err error) {
	if backupDir, err = teardown(ctx, runDir, true, log); err != nil {
		return backupDir, err
	}
	// Remove the state atomically: an identity without its ledger would bootstrap a second site.
	trash := stateDir + ".gone"
	if err = os.RemoveAll(trash); err == nil {
		err = os.Rename(stateDir, trash)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return backupDir, nil
	}
	if err == nil {
		err = os.Mkdir(stateDir, 0o700)
	}
	if err == nil {
		err = os.Rename(filepath.Join(trash, downloads), filepath.Join(stateDir, downloads))
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = os.RemoveAll(trash)
	}
	if err != nil {
		return backupDir, fmt.Errorf("delete the site's state: %w", err)
	}
	return backupDir, nil
}

func teardown(ctx context.Context, runDir string, wipe bool, log *slog.Logger) (backupDir string, err error) {
	if err := systemctl(ctx, "stop", agentUnit); err != nil {
		return "", err
	}
	foreign := Local().foreignK3s(true) != "" // the node's own K3s and pods have already stopped
	distro := k3s.New(k3s.Options{RunDir: runDir, Log: log})
	defer distro.Close() // nothing to flush
	// Stop K3s before the mesh that it runs on. After that, nothing depends on the kernel settings.
	if !foreign {
		if err := distro.Stop(ctx); err != nil {
			return "", err
		}
	}
	ran := !foreign && k3s.HasEverRun(runDir)
	if wipe && ran {
		if backupDir, err = distro.Wipe(ctx, false); err != nil {
			return backupDir, err
		}
	}
	if err := vpn.Remove(vpn.InterfaceName); err != nil {
		return backupDir, err
	}
	if ran {
		err = distro.Teardown(ctx)
	}
	err = errors.Join(err, new(firewall.Table).Remove(), vpn.Resolver{}.Restore(ctx), config.InstallCACerts(nil, false))
	if err == nil {
		err = os.RemoveAll(runDir)
	}
	return backupDir, err
}
