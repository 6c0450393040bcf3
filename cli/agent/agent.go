// Package agent implements `muster agent`, which runs the node agent. It needs Linux.
package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/bootstage"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/memory"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/datadisk"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

// NewCommand returns `muster agent`.
func NewCommand() *cobra.Command {
	var opts node.Options
	var flags cmdutil.ServiceFlags
	c := &cobra.Command{
		Use: "agent", Args: cobra.NoArgs,
		Short: "Run the node agent",
		Long: `Run the node agent in the foreground. systemd starts it at boot.

The agent reads the cloud-config from /oem, /usr/local/cloud-config, /etc/muster and the
kernel command line, joins or bootstraps the site, and runs K3s in the node's role. It
also runs the stages in the image's /system/oem.
SIGTERM stops the agent and leaves K3s running.`,
		RunE: withLastError(func(c *cobra.Command) error {
			store := machine.NewConfigStore(c)
			guard := machine.NewConfigGuard(store, opts.StateDir, flags.Files)
			if err := errors.Join(guard.Restore(c.Context()), node.RestoreState(opts.StateDir)); err != nil {
				return err
			}
			start := store.RecordStart(trial.StartedByAgent)
			cfg, warnings, log, err := flags.Load(c.Context())
			if err != nil && store.OnTrial() { // an older image may not support a key
				reason := condition.ConfigNotLoadable.New("error", sanitize.Line(err.Error()))
				if _, err := store.Rollback(reason); err != nil {
					return err
				}
				cfg, warnings, log, err = flags.Load(c.Context())
			}
			if err == nil && start != nil {
				log.Error("failed to record agent start; configuration rollback may not work", "error", start)
			}
			if err == nil && cfg.Incomplete() {
				if err := node.RestoreHostResolver(); err != nil { // it may still point to an agent that was killed
					log.Warn("failed to restore host DNS resolver", "error", err)
				}
				timeout := remoteConfigTimeout
				if _, err := os.Stat(filepath.Join(opts.StateDir, "ledger", "ledger.json")); err == nil {
					timeout = memberConfigTimeout
				}
				cfg, warnings, log, err = loadWithRetry(c.Context(), &flags, log, timeout)
			}
			if err != nil {
				return errors.Join(err, node.RestoreHostResolver())
			}
			opts.Warnings = warnings
			local := upgrade.Local()
			opts.Slots = local
			if manager := datadisk.New(local, cmp.Or(opts.StateDir, node.DefaultStateDir)); manager != nil {
				opts.DataDisk = manager
			}
			if cfg.P2P.NetworkToken == "" && cfg.Incomplete() {
				return errors.New(
					"config_url could not be fetched, and the local configuration has no p2p.network_token")
			}
			if cfg.P2P.NetworkToken == "" && !cfg.IsStandalone() {
				if err := assessment.MarkGoodWithoutSite(opts.Slots, cmdutil.RunDir(c)); err != nil {
					log.Error("failed to mark running image as good", "error", err)
				}
				return cmdutil.UsageError(errors.New("the configuration has no p2p.network_token; set it to join " +
					"a site, or set k3s.enabled: true for a standalone cluster. Run `muster config show` to see the " +
					"loaded configuration"))
			}
			if machine.IsDataMissing(cmdutil.RunDir(c)) {
				// The data partition did not mount, which indicates a disk fault, so record a successful boot. The
				// exception is an image on trial, which may be the cause of the failed mount.
				onTrial, err := opts.Slots.IsOnTrial()
				if err == nil && !onTrial {
					err = opts.Slots.MarkBooted(0)
				}
				if err != nil {
					log.Error("failed to record successful boot", "error", err)
				}
				return cmdutil.UsageError(fmt.Errorf("the data partition (COS_PERSISTENT) is not in use: %s. Correct that "+
					"and reboot. If its file system is lost, `muster os reset` erases and recreates it",
					machine.DataMissingReason(cmdutil.RunDir(c))))
			}
			line, parameters := machine.KernelCommandLine()
			if line.Slot != "" { // muster-init has booted the machine
				isEncrypted := upgrade.Local().IsEncrypted() && diskcrypt.HasSecrets(machine.OEMDir)
				if err := checkEncryption(cfg, opts.StateDir, isEncrypted); err != nil {
					return err
				}
				opts.Warnings = append(opts.Warnings, boot.Persist(cfg.Stages().BindMounts())...)
			}
			opts.Config, opts.Log, opts.ConfigStore = cfg, log, store
			opts.Power = power{}
			opts.Load = guard.Load
			opts.RefreshAfter, _ = time.ParseDuration(parameters["muster.refresh_after"]) // zero is the default
			if len(flags.Files) == 0 {
				src := machine.StageSources(nil)
				src.Trust = nil // the agent has installed the CAs
				opts.StageSources = src
				opts.Files = bootstage.Machine{
					Sources: src, Store: store, RunDir: cmdutil.RunDir(c), RecoveryConfig: boot.RecoveryConfigPath,
				}
			}
			opts.Supervisor, err = newSupervisor(log)
			if err != nil {
				return err
			}
			opts.RunDir, opts.OEMDir, opts.KeepHostname = cmdutil.RunDir(c), "/oem", hostos.Local().IsJoined()
			if err := identity.WaitForNICs(c.Context(), opts.StateDir, log); err != nil {
				return err
			}
			c.Root().ResetCommands() // frees the other commands and their flags, 0.5 MB
			memory.SetLimit()
			agent, err := node.New(opts)
			if err != nil {
				return fmt.Errorf("start agent: %w", err)
			}
			return runAgent(c.Context(), agent)
		}),
	}
	flags.Add(c, &opts.StateDir, node.DefaultStateDir, "directory for the node's identity and site state")
	c.Flags().IntVar(&opts.Port, "port", node.DefaultPort, "UDP and TCP port of the mesh control plane")
	return cmdutil.AllowRunDir(c)
}

// withLastError lets rescue mode show why the agent has exited.
func withLastError(run func(*cobra.Command) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, _ []string) error {
		if (machine.Rescue{RunDir: cmdutil.RunDir(c)}).AgentResponds(c.Context()) {
			return run(c) // it fails, but that says nothing about the agent that runs
		}
		return rescue.RecordError(cmdutil.RunDir(c), func() error { return run(c) })
	}
}

// runAgent runs the agent, and meanwhile returns the process's unused memory to the kernel.
func runAgent(ctx context.Context, agent *node.Agent) error {
	ctx, cancel := context.WithCancel(ctx)
	var releasing sync.WaitGroup
	defer releasing.Wait()
	defer cancel()
	releasing.Go(func() { memory.ReleasePeriodically(ctx) })
	return agent.Run(ctx)
}

// loadWithRetry reloads the configuration until it is complete or timeout expires.
func loadWithRetry(
	ctx context.Context, s *cmdutil.ServiceFlags, log *slog.Logger, timeout time.Duration,
) (*config.Config, []string, *slog.Logger, error) {
	for start := time.Now(); ; {
		log.Warn("waiting for config_url server", "reason", "no cached copy")
		select {
		case <-ctx.Done():
			return nil, nil, nil, ctx.Err()
		case <-time.After(remoteConfigRetryInterval):
		}
		cfg, warnings, log, err := s.Load(ctx)
		if err != nil || !cfg.Incomplete() || time.Since(start) >= timeout {
			return cfg, warnings, log, err
		}
	}
}

const (
	// remoteConfigTimeout is how long a machine without a site waits for its config_url server. The network comes up
	// after the agent, and a site bootstrapped without that configuration may keep the wrong policy permanently.
	remoteConfigTimeout = 5 * time.Minute
	// memberConfigTimeout replaces remoteConfigTimeout on a member whose config_url has changed since its last start.
	// It is shorter, because the node is unavailable to its site while it waits.
	memberConfigTimeout       = time.Minute
	remoteConfigRetryInterval = 5 * time.Second
)

// checkEncryption keeps a new node from storing anything in plaintext if its configuration requests encryption. A node
// that already has data keeps running, and reports DiskNotEncrypted.
func checkEncryption(cfg *config.Config, stateDir string, isEncrypted bool) error {
	_, err := os.Stat(filepath.Join(stateDir, identity.File))
	if isNew := errors.Is(err, fs.ErrNotExist); !isNew || isEncrypted || !cfg.EncryptsDisk() {
		return nil
	}
	return cmdutil.UsageError(errors.New("install.encrypted_partitions is set, but the disk is not fully encrypted. " +
		"If the setting came from a config drive or config_url, make sure that it is in /oem, and run `muster os reset`. " +
		"Otherwise `muster os status` shows the cause"))
}

// newSupervisor returns a Supervisor that notifies systemd, if systemd started this process.
func newSupervisor(log *slog.Logger) (node.Supervisor, error) {
	interval, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		return node.Supervisor{}, fmt.Errorf("read systemd watchdog settings: %w", err)
	}
	return node.Supervisor{Notify: func(state string) { cmdutil.NotifySystemd(log, state) }, WatchdogTimeout: interval}, nil
}

// power is this machine as a [shutdown.Host].
type power struct{}

func (power) PowerOff(ctx context.Context) error { return restart.PowerOff(ctx) }

func (power) StopPods(ctx context.Context, group pods.Group, timeout time.Duration) error {
	return k3s.StopPods(ctx, group, timeout)
}
