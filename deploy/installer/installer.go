// Package installer installs an image on a machine's disk according to its configuration, either unattended or through
// `muster os install`. It connects package config, which reads the configuration, with package deploy, which selects and
// writes the disk.
//
// The unattended installer does not exit on errors. It prints the problem and the fix on every console, and retries.
// After a power cut the disk does not boot, and the installer starts over on its next boot.
package installer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// Files of the live system.
const (
	// LiveSlotFile is the slot file that the live system runs from.
	LiveSlotFile = "/run/initramfs/cos-state/cOS/live.img"
	// LiveModeFile exists only in a live system. The name comes from Kairos.
	LiveModeFile = "/run/cos/live_mode"
)

const (
	// retryInterval determines how quickly a newly attached disk is detected.
	retryInterval = 5 * time.Second
	// maxRetryInterval caps the backoff between attempts to write a disk. Each attempt can write gigabytes, and would
	// wear out flash storage on a machine left unattended for months.
	maxRetryInterval = time.Hour
	// reminderInterval is how often an unchanged error is repeated on the console.
	reminderInterval = time.Minute
	// diskWaitTimeout is how long a PXE-booted machine with an occupied disk waits for a usable one before it gives up
	// and reboots into its existing system.
	diskWaitTimeout = time.Minute
	// notifyTimeout is how long a notification to an unreachable server is retried.
	notifyTimeout = time.Minute
)

// Source fetches a configuration for this machine. A nil result means that the only configuration is in the live
// system's /oem.
type Source func(ctx context.Context) ([]byte, error)

// LocalSource is the Source for a machine that already has a configuration, from its installation media or an earlier
// fetch.
func LocalSource(context.Context) ([]byte, error) { return nil, nil }

// Installer installs Muster on a disk of this machine.
type Installer struct {
	OEM     string         // the live system's /oem, copied to the disk
	Sources []Source       // tried in order until one yields a node configuration
	Config  config.Sources // how to load a configuration: command line, fetching, caching, validation
	Choose  func(slot string, w deploy.DiskSelector) (deploy.Device, error)
	Install func(ctx context.Context, o deploy.InstallOptions) (deploy.Result, error)
	// Candidates lists the disks for `muster deploy pair`.
	Candidates func(slot string, sizes deploy.Sizes) ([]deploy.Candidate, error)
	// AddBootEntry makes the firmware boot the installed disk. It is nil outside a live system, where the disk is meant
	// for another machine.
	AddBootEntry func(ctx context.Context, d deploy.Device) error
	// Driverless are named whenever the installer waits, because they may be why it has no network or no disk.
	Driverless []host.PCIController
	// GrubEnvFile is the grub.Env of the installation media. Its extra kernel arguments carry over to the disk.
	GrubEnvFile string
	Progress    func(image.Progress)
	Restart     func(ctx context.Context, off bool) error // reboots or powers off the machine
	Out         io.Writer                                 // receives user messages, one paragraph per write
	OEMFiles    func() map[string][]byte                  // additional files for the installed /oem, by path
	// OnWritten is called before the reboot once the disk is installed, even if an earlier run installed it. It is nil
	// if the installer does not survive a reboot, or if its boot menu boots the disk.
	OnWritten func(ctx context.Context) error
	// OnDeclined is called with the reason when the machine is not installed and reboots into its existing OS. It is
	// nil for installation media, which a user inserts deliberately. PXE boot reaches any machine on the network,
	// including those whose users are waiting for their own OS.
	OnDeclined func(ctx context.Context, reason string) error

	// confirmedDisk is the ID of the disk that the user of `muster deploy pair` agreed to erase. It is never stored.
	confirmedDisk string
}

// Run performs an unattended installation. It returns when the machine is about to reboot or there is nothing left to
// do automatically. An error comes from ctx or from Restart.
func (i *Installer) Run(ctx context.Context) error {
	i.printf("Starting the Muster installer.")
	disk, settings, err := i.run(ctx)
	switch {
	case errors.As(err, new(permanentError)) && errors.Is(err, deploy.ErrInstalled):
		settings = config.Install{Reboot: true}
		i.printf("Muster is already installed on %s. Rebooting from that disk. If this message repeats, check the "+
			"boot order in the firmware settings.", disk.Path)
	case errors.As(err, new(permanentError)):
		i.printf("NOT INSTALLED. Rebooting into the existing system.\n%v", err)
		i.notify(ctx, func(ctx context.Context) error { return i.OnDeclined(ctx, err.Error()) })
		return i.Restart(ctx, false)
	case err != nil:
		return err
	case !settings.Auto:
		i.printf("Automatic installation is disabled (install.auto: false). To install, run `muster os install " +
			"--device DISK`.")
		return nil
	case settings.PowerOff:
		i.printf("Muster is installed on %s. Powering off.", disk.Path)
	case settings.Reboot:
		i.printf("Muster is installed on %s. Rebooting.", disk.Path)
	default:
		i.printf("Muster is installed on %s. Reboot the machine to start it.", disk.Path)
	}
	i.notify(ctx, i.OnWritten)
	if !settings.PowerOff && !settings.Reboot {
		return nil
	}
	return i.Restart(ctx, settings.PowerOff)
}

// notify reports the reboot to the server, with retries because the machine may not have an address yet. A failure is
// only printed: at worst the installer boots once more.
func (i *Installer) notify(ctx context.Context, what func(context.Context) error) {
	if what == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, notifyTimeout)
	defer cancel()
	for {
		err := what(ctx)
		if err == nil {
			return
		}
		if process.Sleep(ctx, retryInterval) != nil {
			i.printf("%v", err)
			return
		}
	}
}

// permanentError stops the retry loop.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// run installs unless install.auto is false. It returns only a context error or a permanentError.
func (i *Installer) run(ctx context.Context) (disk deploy.Device, settings config.Install, err error) {
	start := time.Now()
	choose := func() (err error) {
		disk, err = i.choose(settings, start)
		return err
	}
	if i.OnDeclined != nil {
		// Check the disks before fetching the configuration, which is secret and counts towards the PXE server's
		// machine limit. The kernel command line names the disk, unless the server could not read config_url.
		if early, err := i.loadConfig(ctx, nil); err == nil && !early.Origin("install.device").IsDefault() {
			settings = early.Install
			err := i.retry(ctx, func() error {
				if err := choose(); errors.As(err, new(permanentError)) || errors.As(err, new(deploy.OccupiedError)) {
					return err
				}
				return nil // report other errors below, once a manual installation has a configuration
			})
			if err != nil {
				return disk, settings, err
			}
		}
	}
	var outcomes []config.SummaryLine
	err = i.retry(ctx, func() error {
		c, err := i.fetchConfig(ctx)
		if err == nil {
			settings, outcomes = c.Install, c.Summary()
		}
		return err
	})
	if err != nil || !settings.Auto {
		return disk, settings, err
	}
	i.printf("Configuration summary:%s", formatOutcomes(outcomes))
	err = i.retry(ctx, func() error {
		if err := choose(); err != nil {
			return err
		}
		i.printf("Installing Muster on %s. Do not power off the machine.", strings.TrimSpace(disk.Path+" "+disk.Model))
		_, err := i.install(ctx, deploy.InstallOptions{
			Device: disk.Path, Slot: LiveSlotFile, OEM: i.OEM,
			Firmware: deploy.FirmwareBoth, Progress: i.Progress,
			// Disk selection has approved the disk, but not another one that has taken its name since.
			Confirm: func(p deploy.Plan) (bool, error) { return p.Device.ID == disk.ID, nil },
		}, settings)
		if err != nil {
			return writeError{err}
		}
		return nil
	})
	return disk, settings, err
}

func formatOutcomes(outcomes []config.SummaryLine) string {
	var all strings.Builder
	for _, o := range outcomes {
		all.WriteString("\n" + o.What + ": " + o.Text)
	}
	return all.String()
}

// choose selects the disk. It gives up quickly on a PXE-booted machine that may have another OS.
func (i *Installer) choose(settings config.Install, start time.Time) (deploy.Device, error) {
	disk, err := i.Choose(LiveSlotFile, diskSelector(settings, i.confirmedDisk))
	occupied := errors.As(err, new(deploy.OccupiedError))
	switch {
	case i.OnDeclined == nil:
	case errors.Is(err, deploy.ErrInstalled), occupied && time.Since(start) >= diskWaitTimeout:
		err = permanentError{err}
	case occupied:
		err = fmt.Errorf("%w\nThe machine will reboot into its existing system in one minute. To install anyway, log "+
			"in and run: muster os install --device DISK", err)
	}
	return disk, err
}

func diskSelector(settings config.Install, confirmed string) deploy.DiskSelector {
	return deploy.DiskSelector{
		Device: settings.Device, Wipe: settings.Wipe, Sizes: PartitionSizes(settings.Partitions), Confirmed: confirmed,
	}
}

// driverWarnings returns a line for each controller without a driver.
func (i *Installer) driverWarnings() (lines string) {
	for _, c := range i.Driverless {
		warning := condition.DriverMissing.New("kind", c.Kind, "id", c.ID, "address", c.Address)
		lines += warning.Report(nil).Message + "\n"
	}
	return lines
}

// writeError is a failure while writing the disk.
type writeError struct{ error }

func (e writeError) Unwrap() error { return e.error }

// retry calls do until it succeeds, fails permanently or ctx is done. A disk may be attached or a server may come back
// in the meantime.
func (i *Installer) retry(ctx context.Context, do func() error) error {
	var lastMsg string
	var at time.Time
	for delay := retryInterval; ; {
		err := do()
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.As(err, new(permanentError)):
			return err
		case errors.As(err, new(writeError)):
			delay = backoff.Policy{Min: retryInterval, Max: maxRetryInterval}.Next(delay)
		default:
			delay = retryInterval
		}
		if text := err.Error(); text != lastMsg || time.Since(at) >= reminderInterval {
			i.printf("NOT INSTALLED YET. Retrying in %s. If you change the configuration, reboot the machine.\n%s%s",
				strings.Replace(delay.String(), "h0m0s", "h", 1), i.driverWarnings(), text)
			lastMsg, at = text, time.Now()
		}
		_ = process.Sleep(ctx, delay)
	}
}

var errNoConfig = errors.New("no configuration found; build the installer with a configuration that sets " +
	"p2p.network_token (`muster deploy iso IMAGE --config site.yaml`)")

// fetchConfig tries the sources until the live system has a node configuration. An insufficient configuration is
// returned along with the error, because a manual installation can still use it.
func (i *Installer) fetchConfig(ctx context.Context) (c *config.Config, err error) {
	for _, source := range i.Sources {
		file, err := source(ctx)
		if err == nil && file != nil { // save it for a manual installation, which needs it too
			err = os.WriteFile(i.configFile(), file, 0o600)
		}
		if err != nil {
			return nil, err
		}
		if c, err = i.loadConfig(ctx, nil); err != nil || isNodeConfig(c) {
			return c, err
		}
	}
	return c, errNoConfig
}

// isNodeConfig reports whether c configures a node. A configuration without a site might only define logins for the
// live system.
func isNodeConfig(c *config.Config) bool {
	return c.P2P.NetworkToken != "" || c.K3s.Enabled || !c.Origin("install.auto").IsDefault()
}

// configFile returns the path at which a source's configuration is saved.
func (i *Installer) configFile() string { return filepath.Join(i.OEM, "90_custom.yaml") }

// loadConfig loads the live system's configuration, as it would be with the offered file unless that is nil. If
// config_url is unreachable, it returns the partial configuration along with an error.
func (i *Installer) loadConfig(ctx context.Context, offered []byte) (*config.Config, error) {
	src := i.Config
	src.Dirs, src.Files = []string{i.OEM}, nil
	if offered != nil {
		src.Overlay = map[string][]byte{i.configFile(): offered}
	}
	c, warnings, err := config.Load(ctx, src)
	if err != nil {
		return nil, err
	}
	for _, w := range warnings {
		switch {
		case w.Key == "config_url" && c.Incomplete():
			err = cmp.Or(err, errors.New(w.String())) // the cause comes before any warning about HTTP
		case w.Severe:
			return nil, errors.New(w.String())
		case strings.HasPrefix(w.Key, "install"): // the agent never reports these
			i.printf("%s", w)
		}
	}
	return c, err
}

// InstallManually installs the image and disk that the user chose. All other settings come from the configuration, as
// in an unattended installation. If c is nil and o.Slot is set, it uses the live system's configuration.
func (i *Installer) InstallManually(
	ctx context.Context, o deploy.InstallOptions, c *config.Config,
) (r deploy.Result, err error) {
	var settings config.Install
	if c == nil && o.Slot != "" {
		if c, err = i.fetchConfig(ctx); c == nil {
			return r, err
		}
		o.OEM = i.OEM
	}
	if c != nil {
		settings = c.Install
	}
	if r, err = i.install(ctx, o, settings); err == nil {
		i.notify(ctx, i.OnWritten)
	}
	return r, err
}

// install writes the disk, for both manual and unattended installations.
func (i *Installer) install(
	ctx context.Context, o deploy.InstallOptions, settings config.Install,
) (deploy.Result, error) {
	medium, err := grub.ReadEnv(i.GrubEnvFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) { // absent after a PXE boot
		i.printf("Cannot read the extra kernel arguments from the installation media, so they are not applied: %v", err)
	}
	files := map[string][]byte{}
	if o.OEM != "" && i.Config.Cmdline != "" {
		line, err := os.ReadFile(i.Config.Cmdline)
		if err != nil {
			return deploy.Result{}, err
		}
		overrides, err := config.FromCmdline(string(line), medium.ExtraCmdline, settings.ExtraCmdline)
		if err != nil {
			return deploy.Result{}, err
		}
		if overrides != nil {
			files["99_cmdline.yaml"] = overrides // sorts last, like the command line itself
		}
	}
	o.Sizes = PartitionSizes(settings.Partitions)
	o.ExtraCmdline = deploy.JoinCmdline(medium.ExtraCmdline, settings.ExtraCmdline, o.ExtraCmdline)
	o.OEMFiles = func() map[string][]byte {
		if i.OEMFiles != nil {
			maps.Copy(files, i.OEMFiles())
		}
		return files
	}
	r, err := i.Install(ctx, o)
	if err == nil && i.AddBootEntry != nil && o.Firmware != deploy.FirmwareBIOS {
		if err := i.AddBootEntry(ctx, r.Device); err != nil { // most firmware also finds the disk by itself
			i.printf("Warning: cannot create the UEFI boot entry: %v\nIf Muster does not start, put %s first in the "+
				"boot order in the firmware settings.", err, o.Device)
		}
	}
	return r, err
}

// PartitionSizes converts the configured partition sizes from MiB to bytes.
func PartitionSizes(p config.Partitions) deploy.Sizes {
	const mib = 1 << 20
	return deploy.Sizes{
		OEM: int64(p.OEM) * mib, Recovery: int64(p.Recovery) * mib, State: int64(p.State) * mib,
		Persistent: int64(p.Persistent) * mib,
	}
}

// Stop stops the unattended installer before a manual installation. Otherwise it would install on another disk and
// reboot the machine.
func Stop(ctx context.Context) error {
	if _, err := host.Systemctl(ctx, "stop", "muster-install.service"); err != nil {
		return fmt.Errorf("stop the automatic installer: %w", err)
	}
	return nil
}

// printf writes a paragraph, wrapped for a serial console and set off from other output.
func (i *Installer) printf(format string, args ...any) {
	var out strings.Builder
	for line := range strings.SplitSeq(fmt.Sprintf(format, args...), "\n") {
		out.WriteString("\n" + wrap(line))
	}
	fmt.Fprintln(i.Out, out.String()) // a lost console must not stop the installation
}

// consoleWidth is the width of a serial console minus the last column, where some consoles wrap.
const consoleWidth = 79

// wrap breaks text into lines of consoleWidth.
func wrap(text string) string {
	var out strings.Builder
	at := 0
	for word := range strings.FieldsSeq(text) {
		switch size := len([]rune(word)); {
		case at == 0:
			at = size
		case at+1+size > consoleWidth:
			out.WriteString("\n  ")
			at = 2 + size
		default:
			out.WriteString(" ")
			at += 1 + size
		}
		out.WriteString(word)
	}
	return out.String()
}
