package hostos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/vpn"
)

// Teardown ends the agent and all that a node has running on this machine: K3s, pods, the mesh and its name servers.
// What is on the disk stays, so that an agent which starts again goes on as after a restart of the machine.
func Teardown(ctx context.Context, runDir string, log *slog.Logger) error {
	_, err := teardown(ctx, runDir, false, log)
	return err
}

// Reset is Teardown, and removes what this machine was in its site: its identity, its copy of the decisions, and its
// Kubernetes. Local volumes of pods are moved aside, and backupDir is where they are now, "" if there were none. The
// folder downloads of stateDir stays: K3s is in it, and there may be no Internet any more.
func Reset(ctx context.Context, runDir, stateDir, downloads string, log *slog.Logger) (backupDir string, err error) {
	if backupDir, err = teardown(ctx, runDir, true, log); err != nil {
		return backupDir, err
	}
	// In one step: an identity without its ledger would be a member that founds another site.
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
		return backupDir, fmt.Errorf("forget the site: %w", err)
	}
	return backupDir, nil
}

func teardown(ctx context.Context, runDir string, wipe bool, log *slog.Logger) (backupDir string, err error) {
	if err := systemctl(ctx, "stop", agentUnit); err != nil {
		return "", err
	}
	foreign := Local().foreignK3s(true) != "" // the node's own has ended before, with its pods
	distro := k3s.New(k3s.Options{RunDir: runDir, Log: log})
	defer distro.Close() // it only looked
	// K3s ends before the mesh that it is on. Then nothing is left that others might need the kernel's settings for.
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
	err = errors.Join(err, vpn.Resolver{}.Restore(ctx), config.InstallCACerts(nil, false))
	if err == nil {
		err = os.RemoveAll(runDir)
	}
	return backupDir, err
}
