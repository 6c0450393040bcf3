package k3s

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

// Options configures a Driver. Zero values select the production defaults.
type Options struct {
	Source release.Source
	// DownloadDir stores downloaded binaries. RunDir stores state that must not survive a reboot.
	DownloadDir, RunDir string
	Client              *http.Client
	Log                 *slog.Logger
	// Repairs records and limits the repairs of K3s's files.
	Repairs repair.Journal
	// Root is prepended to host paths. It is empty except in tests.
	Root string
}

// configFile is Muster's drop-in. The other configuration files belong to the user.
const configFile = upstream.ConfigDir + "/50-muster.yaml"

// Driver runs K3s. It implements Distro and is safe for concurrent use.
type Driver struct {
	*watcher // provides State and Changed
	opts     Options
	units    systemd
	binaries *release.Finder

	// opMu serialises operations that change K3s, and guards the fields below.
	opMu     sync.Mutex
	started  lastStart
	rollback rollbackStore
	runtime  runtimeCheck
	// datastoreChecked reports that the datastore was checked since K3s last served or was stopped.
	datastoreChecked bool
	// lossChecked reports that the database was checked since K3s was last stopped.
	lossChecked bool
	// isRejoining is set from when the driver removes the data of a former etcd member until there is new data.
	isRejoining bool
}

// New returns a driver without starting anything. A K3s that an earlier agent started keeps running.
func New(opts Options) *Driver {
	return newDriver(opts, systemd{opts.Root, host.Systemctl, readJournal})
}

func newDriver(opts Options, units systemd) *Driver {
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	if opts.Client == nil {
		opts.Client = http.DefaultClient
	}
	d := &Driver{
		watcher: &watcher{root: opts.Root, units: units, wake: make(chan struct{}, 1)}, opts: opts, units: units,
		started:  lastStart{path: filepath.Join(opts.RunDir, settingsFile)},
		rollback: rollbackStore{snapshot.Store{Root: opts.Root}, opts.Log},
	}
	d.binaries = release.NewFinder(
		opts.Source, opts.DownloadDir, opts.Root, opts.Client, processEnv(os.Environ(), nil))
	d.watcher.start(opts.Log)
	return d
}

// Apply implements Distro. If nothing has changed, it only reads a few small files and queries systemd for both units.
func (d *Driver) Apply(ctx context.Context, spec Spec) error {
	if err := spec.Validate(); err != nil {
		return err
	}
	d.opMu.Lock()
	defer d.opMu.Unlock()
	err := repair.SpareOf(d.opts.Root + metaFile).Restore(d.opts.Repairs)
	if err != nil {
		return err
	}
	if spec.migrating, err = d.reconcileMigration(ctx); err != nil {
		return err
	}
	if err := d.checkDataLoss(ctx, spec); err != nil {
		return err
	}
	p, version, startCfg, err := d.prepare(ctx, spec)
	if err != nil {
		return err
	}
	starting, restartReason, err := d.started.compare(startCfg, func() (bool, error) {
		return d.units.isRunning(ctx, spec.Role)
	})
	if err != nil {
		return err
	}
	migrate, migrateErr := d.needsMigration(spec)
	if migrate && !starting && restartReason.IsZero() {
		restartReason = condition.TypeRestartPending.Pending(
			"Migrating from SQLite to etcd, so that other masters can join, requires a restart of K3s.")
	}
	starting, restartReason, join, err := d.stopIfStale(ctx, spec, starting, restartReason)
	if err != nil {
		return err
	}
	if err := d.repairCrashingRuntime(ctx, spec.Role); err != nil {
		return err
	}
	if err := d.detectCorruption(ctx, spec); err != nil {
		return err
	}
	corruption := d.State().Datastore.Corruption
	if spec.DiscardEtcd {
		if err := d.discardFailedInit(ctx); err != nil {
			return err
		}
		starting = true
	}
	if starting {
		if err := d.repair(ctx, spec.Role); err != nil {
			d.opts.Log.Warn("starting K3s although the cleanup of its files failed", "error", err)
		}
	}
	var datastore DatastoreStatus
	if spec.Role == Server && spec.DatastoreEndpoint == "" {
		if datastore, err = d.rollback.snapshotBeforeUpgrade(ctx, d.units, version, d.State().Serving); err != nil {
			return err
		}
	}
	if began, err := d.beginMigration(ctx, spec); err != nil {
		return err
	} else if began {
		spec.migrating = true
		if p, _, _, err = d.prepare(ctx, spec); err != nil {
			return err
		}
	}
	datastore.Corruption = corruption
	// K3s can run without these steps, so their errors are returned last.
	missing := errors.Join(linkImages(d.opts.Root), writeDropIns(d.opts.Root), d.runtime.err,
		migrateErr, d.linkCommand(p.binary))
	if err := d.machine().SaveSysctls(); err != nil {
		d.opts.Log.Warn("cannot save sysctls; they will not be restored when this node leaves the site", "error", err)
	}
	if err := d.units.start(ctx, p); err != nil {
		return err
	}
	if starting {
		if err := d.started.save(startCfg); err != nil {
			return err
		}
	}
	d.watcher.setApplied(spec, starting, join, State{
		Version: cmp.Or(d.started.Version, version), RestartReason: restartReason, TokenEpoch: d.started.Epoch,
		Datastore: datastore, UsesMirror: d.started.Mirror != "",
	})
	if corruption != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, corruption)
	}
	if missing != nil {
		return fmt.Errorf("%w: %w", ErrIncomplete, missing)
	}
	return nil
}

// unknownVersion is State.Version of a K3s whose version Muster cannot parse. Such a K3s is started like any other.
const unknownVersion = "unknown"

// prepare writes the configuration, and returns the unit to run, the K3s version and the startup settings.
func (d *Driver) prepare(ctx context.Context, spec Spec) (p unitSpec, version string, startCfg startConfig, err error) {
	if err = checkUserConfig(d.opts.Root); err == nil {
		err = spec.checkDisk(d.opts.Root)
	}
	if err != nil {
		return p, "", startCfg, err
	}
	binary, err := d.binaries.Find(ctx)
	if err != nil {
		return p, "", startCfg, err
	}
	switch version, err = d.binaries.Version(ctx, binary); {
	case errors.Is(err, release.ErrUnknownVersion):
		version = unknownVersion
	case err != nil:
		return p, "", startCfg, err
	}
	spec.fileFlags = userFileFlags(d.opts.Root)
	args, err := spec.argv()
	if err != nil {
		return p, "", startCfg, err
	}
	registryArgs, err := d.writeRegistries(spec)
	if err != nil {
		return p, "", startCfg, err
	}
	args = append(args, registryArgs...)
	if err := spec.writeAdmissionFile(d.opts.Root); err != nil {
		return p, "", startCfg, err
	}
	text, err := spec.render()
	if err != nil {
		return p, "", startCfg, err
	}
	// Stop the other role first, so that it cannot restart with the new configuration.
	other := Server
	if spec.Role == Server {
		other = Agent
	}
	if err := d.units.stop(ctx, other); err != nil {
		return p, "", startCfg, err
	}
	if _, err := durable.WriteIfChanged(d.opts.Root+configFile, text, 0o600); err != nil {
		return p, "", startCfg, fmt.Errorf("write K3s configuration: %w", err)
	}
	p = unitSpec{role: spec.Role, binary: binary, args: args, env: spec.environment()}
	if spec.Role == Server {
		if spec.AgentTokenReplaced {
			p.removeBeforeStart = d.opts.Root + upstream.Passwd
		}
		if spec.migrating {
			p.skipIfExists = d.opts.Root + upstream.EtcdWAL
		} else if spec.resumesAlone() {
			p.skipIfExists = d.opts.Root + upstream.EtcdTombstone
			// systemd restarts K3s without asking the agent.
			p.requireOneOf = [2]string{d.opts.Root + upstream.SQLite, d.opts.Root + upstream.EtcdWAL}
		}
	}
	startCfg, err = spec.startConfig(version)
	return p, version, startCfg, err
}

// stopIfStale stops a K3s that is outdated and may be restarted, or that cannot make progress. It returns whether K3s
// is about to start, the reason for a restart that still has to wait, and the state of its join.
func (d *Driver) stopIfStale(
	ctx context.Context, spec Spec, starting bool, restartReason condition.Condition,
) (bool, condition.Condition, joinState, error) {
	join, lost, serves := d.watcher.progress(spec.joinTarget(), time.Now())
	serves = serves && spec.Role == Server
	switch {
	case starting || !restartReason.IsZero():
	case spec.RenewCerts:
		restartReason = condition.K3sCertificatesExpiring.New()
	case lost:
		restartReason = condition.TypeRestartPending.Pending(
			"Registering this node's deleted Node object again requires a restart of K3s.")
	}
	tombstoned := spec.Role == Server && spec.ServerURL != "" && exists(d.opts.Root+upstream.EtcdTombstone)
	log := d.opts.Log.With("role", spec.Role, "server", spec.ServerURL)
	switch {
	case starting:
		return true, restartReason, join, nil
	case tombstoned: // K3s only logs that it needs a restart
		log.Warn("this server was removed from etcd; restarting K3s to rejoin")
	case join.timedOut(time.Now()) && !hasJoined(d.opts.Root, spec.Role):
		log.Warn("restarting K3s, which may be trying to join a server that is gone")
	case !restartReason.IsZero() && (spec.AllowRestart || !serves):
		log.Warn("restarting K3s", "reason", restartReason.String())
	default:
		return false, restartReason, join, nil
	}
	err := d.units.stop(ctx, spec.Role)
	if err == nil && tombstoned {
		d.isRejoining = true
		err = removeEtcdData(d.opts.Root)
	}
	return true, condition.Condition{}, join, err
}

// discardFailedInit removes the etcd data of a failed start with cluster-init, unless K3s is running.
func (d *Driver) discardFailedInit(ctx context.Context) error {
	if running, err := d.units.isRunning(ctx, Server); err != nil || running {
		return err
	}
	if err := d.units.stop(ctx, Server); err != nil { // systemd may be about to restart it
		return err
	}
	if _, err := os.Stat(d.opts.Root + upstream.EtcdDir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	d.opts.Log.Warn("K3s stopped during cluster initialisation; initialising again")
	return removeEtcdData(d.opts.Root)
}

// removeEtcdData removes etcd's data. K3s must be stopped. The first call keeps the data as a backup, because it may
// belong to a K3s that predates the site.
func removeEtcdData(root string) error {
	from, to := root+upstream.EtcdDir, root+etcdBackupDir
	if _, err := os.Stat(to); errors.Is(err, fs.ErrNotExist) && os.Rename(from, to) == nil {
		return nil
	}
	if err := remove(from); err != nil { // also handles a mount point
		return fmt.Errorf("remove etcd's data: %w", err)
	}
	return nil
}

// usesOwnDatastore reports whether s is a server with neither a server to join nor an external datastore.
func (s Spec) usesOwnDatastore() bool {
	return s.Role == Server && s.ServerURL == "" && s.DatastoreEndpoint == ""
}

// resumesAlone reports whether the server resumes an existing cluster without a server to join.
func (s Spec) resumesAlone() bool { return s.usesOwnDatastore() && s.CAHash != "" }

// checkDisk refuses to start a server that has neither a server to join nor the cluster's datastore, because K3s would
// create an empty cluster instead. A CA on disk does not prove that the data is there: K3s restores the CA from the
// datastore at startup, and a joining server receives it before it has any data. The watcher compares the CA once K3s
// serves.
func (s Spec) checkDisk(root string) error {
	switch {
	case !s.resumesAlone():
		return nil
	case exists(root + upstream.EtcdTombstone):
		return fmt.Errorf("start K3s without a server to join: %w: this member was removed from etcd", ErrNoClusterData)
	case !hasDatastore(root):
		return fmt.Errorf("start K3s without a server to join: %w: there is no datastore in %s. "+
			"The node joins as soon as another master is available", ErrNoClusterData, upstream.DatabaseDir)
	}
	return nil
}

// Stop implements Distro.
func (d *Driver) Stop(ctx context.Context) error {
	d.opMu.Lock()
	defer d.opMu.Unlock()
	return d.stop(ctx)
}

func (d *Driver) stop(ctx context.Context) error {
	err := errors.Join(d.units.stop(ctx, Server), d.units.stop(ctx, Agent))
	if err == nil {
		d.datastoreChecked = false
		d.lossChecked = false
		d.started.startConfig = startConfig{} // the next start records its own
		_, err = d.reconcileMigration(ctx)    // a partial migration must not be used or copied
	}
	d.watcher.setStopped()
	return err
}

// Teardown stops K3s and its pods, and removes their state from the kernel and from /run, as a reboot would. It keeps
// the data.
func (d *Driver) Teardown(ctx context.Context) error {
	d.opMu.Lock()
	defer d.opMu.Unlock()
	if err := d.stop(ctx); err != nil {
		return err
	}
	err := d.machine().KillAll(ctx, d.opts.Log)
	if err == nil {
		err = errors.Join(d.machine().RestoreSysctls(), d.units.removeUnits(ctx), d.unlinkCommand(),
			removeMatching(d.opts.Root, upstream.FlannelDir, upstream.RunDir))
	}
	if err != nil {
		return fmt.Errorf("tear down K3s: %w", err)
	}
	return nil
}

// SysctlBackupFile is the file in the run directory that stores the sysctl values from before K3s started.
const SysctlBackupFile = "kernel.json"

// machine returns the host on which K3s runs pods.
func (d *Driver) machine() pods.Machine {
	return pods.Machine{Root: d.opts.Root, BinariesDir: upstream.BinariesDir, SysctlBackup: filepath.Join(d.opts.RunDir, SysctlBackupFile)}
}

// wipeStopTimeout limits the grace periods of each group of pods that a wipe stops.
const wipeStopTimeout = time.Minute

// stopPods gives the pods that no drain has moved their stop signal and their grace period.
func (d *Driver) stopPods(ctx context.Context, group pods.Group) {
	ctx, cancel := context.WithTimeout(ctx, wipeStopTimeout)
	defer cancel()
	if err := d.machine().Stop(ctx, group); err != nil {
		d.opts.Log.Warn("some pods did not stop cleanly", "error", err)
	}
}

// Wipe implements Distro.
func (d *Driver) Wipe(ctx context.Context, rejoining bool) (string, error) {
	d.opMu.Lock()
	defer d.opMu.Unlock()
	if err := d.stop(ctx); err != nil {
		return "", err
	}
	d.stopPods(ctx, pods.Applications)
	d.stopPods(ctx, pods.All)
	if err := d.machine().KillAll(ctx, d.opts.Log); err != nil {
		return "", fmt.Errorf("wipe K3s: %w", err)
	}
	data, err := "", error(nil)
	if rejoining { // otherwise the keys stored with the data would admit a removed node
		data, err = d.preserveCorruptDatastore()
	}
	if err != nil {
		return "", err
	}
	kept, err := wipe(d.opts.Root, rejoining, time.Now())
	if !rejoining { // a K3s that is installed later must not start with Muster's settings
		err = errors.Join(err, d.units.removeUnits(ctx), d.unlinkCommand())
	}
	return cmp.Or(kept, data), err
}

// Close implements Distro.
func (d *Driver) Close() error {
	d.watcher.shutdown()
	return nil
}
