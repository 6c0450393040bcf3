// Package installer puts an image on the disk of a machine as the machine's configuration says: by itself, with nobody
// there, or as a person says who typed `muster install`. It is where a configuration meets a disk: internal/config
// reads the one, package deploy picks and writes the other.
//
// Nothing that goes wrong ends the installer that works by itself. It says on every console what is wrong and what to
// do, and looks again. When the power fails, the disk boots nothing, and the next start of the installer begins anew.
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

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

// Files of the live system.
const (
	// LiveSlotFile is the file that it runs from.
	LiveSlotFile = "/run/initramfs/cos-state/cOS/live.img"
	// LiveModeFile is there in a live system and nowhere else; the name is Kairos's.
	LiveModeFile = "/run/cos/live_mode"
	// PreservedDir is a folder with what the machine keeps of the system that it had, if anything. The installed system
	// finds the files in its /usr/local.
	PreservedDir = "/usr/local/.kept"
)

const (
	// retryInterval is how soon a disk that is plugged in is seen.
	retryInterval = 5 * time.Second
	// maxRetryInterval is before another try to write a disk. Each one writes up to gigabytes, and nobody may be there
	// for months: flash wears out.
	maxRetryInterval = time.Hour
	// reminderInterval is how soon somebody who comes by reads what is wrong.
	reminderInterval = time.Minute
	// diskWaitTimeout is for the disks of a machine to appear that may have another system to start.
	diskWaitTimeout = time.Minute
	// notifyTimeout is how long a server may be away that is told something.
	notifyTimeout = time.Minute
)

// Source gives a configuration to this machine. Nil: there is none but what the live system has in /oem.
type Source func(ctx context.Context) ([]byte, error)

// LocalSource is the source of a machine whose medium brings a configuration, or that got one already.
func LocalSource(context.Context) ([]byte, error) { return nil, nil }

// Installer writes a disk of this machine.
type Installer struct {
	OEM     string         // the live system's /oem, which the disk gets, too
	Sources []Source       // asked in this order, until there is a configuration that makes a node
	Config  config.Sources // how a configuration is read: the command line, what fetches, remembers and checks
	Choose  func(slot string, w deploy.DiskSelector) (deploy.Device, error)
	Install func(ctx context.Context, o deploy.InstallOptions) (deploy.Result, error)
	// GrubEnvFile is the medium's (grub.Env). What it adds to the kernel's command line, it adds on the disk, too.
	GrubEnvFile string
	Progress    func(image.Progress)
	Restart     func(ctx context.Context, off bool) error // restarts the machine, or switches it off
	Out         io.Writer                                 // gets sentences for people, a paragraph with each call
	OEMFiles    func() map[string][]byte                  // more files for /oem of the installed system, by path
	// OnWritten is told that the disk has a system and that the machine restarts, also when an earlier run has written
	// it. Nil: the installer is gone from a machine that restarts, or its menu starts the disk.
	OnWritten func(ctx context.Context) error
	// OnDeclined is told why this machine is not installed, and restarts into what it had. It is nil for a medium,
	// which somebody has put into the machine. The network installs whoever starts from it, and people wait for their
	// own systems.
	OnDeclined func(ctx context.Context, reason string) error
}

// Run returns when the machine is about to restart, or nothing is to be done by itself. Its error is the context's, or
// that of the restart.
func (i Installer) Run(ctx context.Context) error {
	i.printf("Muster installs itself on this machine.")
	disk, settings, err := i.run(ctx)
	switch {
	case errors.As(err, new(permanentError)) && errors.Is(err, deploy.ErrInstalled):
		settings = config.Install{Reboot: true}
		i.printf("%s has a finished Muster. The machine restarts from it. If this comes again and again, the firmware does "+
			"not start that disk: look at its boot order.", disk.Path)
	case errors.As(err, new(permanentError)):
		i.printf("NOT INSTALLED. The machine restarts, and starts what it had before.\n%v", err)
		i.notify(ctx, func(ctx context.Context) error { return i.OnDeclined(ctx, err.Error()) })
		return i.Restart(ctx, false)
	case err != nil:
		return err
	case !settings.Auto:
		i.printf("The configuration has install.auto: false. `muster install --device DISK` installs this machine.")
		return nil
	case settings.PowerOff:
		i.printf("Muster is installed on %s. The machine switches itself off.", disk.Path)
	case settings.Reboot:
		i.printf("Muster is installed on %s. The machine restarts.", disk.Path)
	default:
		i.printf("Muster is installed on %s. Restart the machine.", disk.Path)
	}
	i.notify(ctx, i.OnWritten)
	if !settings.PowerOff && !settings.Reboot {
		return nil
	}
	return i.Restart(ctx, settings.PowerOff)
}

// notify tells the server that the machine restarts, or says on the console that it cannot: at worst the installer
// starts once more. The machine may have no address yet.
func (i Installer) notify(ctx context.Context, what func(context.Context) error) {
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

// permanentError ends the waiting.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// run installs, unless the configuration says that a person does. Its error is the context's, or permanent.
func (i Installer) run(ctx context.Context) (disk deploy.Device, settings config.Install, err error) {
	start := time.Now()
	choose := func() (err error) {
		disk, err = i.choose(settings, start)
		return err
	}
	if i.OnDeclined != nil {
		// Before the configuration: it is secret, and its server counts whom it gives it to. The kernel's command line
		// says which disk it wants, unless the server could not read what config_url names.
		if early, err := i.loadConfig(ctx, nil); err == nil && !early.Origin("install.device").IsDefault() {
			settings = early.Install
			err := i.retry(ctx, func() error {
				if err := choose(); errors.As(err, new(permanentError)) || errors.As(err, new(deploy.OccupiedError)) {
					return err
				}
				return nil // the rest is said below, when who installs by hand has a configuration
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
	i.printf("What its configuration makes of this machine:%s", formatOutcomes(outcomes))
	err = i.retry(ctx, func() error {
		if err := choose(); err != nil {
			return err
		}
		i.printf("Muster is being installed on %s. Leave the power on.", strings.TrimSpace(disk.Path+" "+disk.Model))
		_, err := i.install(ctx, deploy.InstallOptions{
			Device: disk.Path, Slot: LiveSlotFile, OEM: i.OEM, PreservedDir: PreservedDir,
			Firmware: deploy.FirmwareBoth, Progress: i.Progress,
			Confirm: func(deploy.Plan) (bool, error) { return true, nil }, // the disk rule did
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

// choose asks the disk rule. A machine that started from the network is not kept for long when it may have another
// system to start.
func (i Installer) choose(settings config.Install, start time.Time) (deploy.Device, error) {
	disk, err := i.Choose(LiveSlotFile, deploy.DiskSelector{
		Device: settings.Device, Wipe: settings.Wipe, Sizes: PartitionSizes(settings.Partitions),
	})
	occupied := errors.As(err, new(deploy.OccupiedError))
	switch {
	case i.OnDeclined == nil:
	case errors.Is(err, deploy.ErrInstalled), occupied && time.Since(start) >= diskWaitTimeout:
		err = permanentError{err}
	case occupied:
		err = fmt.Errorf("%w\nIn a minute the machine restarts, and starts what it had before. To install it all the same, "+
			"log in and type: muster install --device DISK", err)
	}
	return disk, err
}

// writeError is an installation that failed on the way.
type writeError struct{ error }

func (e writeError) Unwrap() error { return e.error }

// retry calls do until it succeeds or ctx ends: a disk may be plugged in, or a server come back.
func (i Installer) retry(ctx context.Context, do func() error) error {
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
			delay = min(2*delay, maxRetryInterval)
		default:
			delay = retryInterval
		}
		if text := err.Error(); text != lastMsg || time.Since(at) >= reminderInterval {
			i.printf("NOT INSTALLED YET. This machine tries again in %s. If you correct its configuration, restart it.\n%s",
				delay, text)
			lastMsg, at = text, time.Now()
		}
		_ = process.Sleep(ctx, delay)
	}
}

var errNoConfig = errors.New("this machine has no configuration: make the installer with one that has a " +
	"p2p.network_token (`muster deploy iso --config site.yaml`)")

// fetchConfig returns what the live system has, once that makes a node. Who installs by hand does without: then it
// comes with an error.
func (i Installer) fetchConfig(ctx context.Context) (c *config.Config, err error) {
	for _, source := range i.Sources {
		file, err := source(ctx)
		if err == nil && file != nil { // it came once, and who installs by hand needs it, too
			err = os.WriteFile(filepath.Join(i.OEM, "90_custom.yaml"), file, 0o600)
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

// isNodeConfig: one without a site may be for people alone, who may log in to the live system.
func isNodeConfig(c *config.Config) bool {
	return c.P2P.NetworkToken != "" || c.K3s.Enabled || !c.Origin("install.auto").IsDefault()
}

// Check says why this machine can do nothing with a configuration.
func (i Installer) Check(ctx context.Context, file []byte) error {
	c, err := i.loadConfig(ctx, file)
	if err == nil && !isNodeConfig(c) {
		err = errors.New("it has no p2p.network_token")
	}
	return err
}

// loadConfig reads a configuration that was offered; nil: what the live system has. When a server is out of reach that
// has more of it, it comes with an error.
func (i Installer) loadConfig(ctx context.Context, offered []byte) (*config.Config, error) {
	src := i.Config
	src.Dirs, src.Files, src.Inline = nil, nil, offered
	if offered == nil {
		src.Dirs = []string{i.OEM}
	}
	c, warnings, err := config.Load(ctx, src)
	if err != nil {
		return nil, err
	}
	for _, w := range warnings {
		switch {
		case w.Key == "config_url" && c.Incomplete():
			err = cmp.Or(err, errors.New(w.String())) // the cause precedes a warning about http
		case strings.HasPrefix(w.Key, "install"): // no agent says these
			i.printf("%s", w)
		}
	}
	return c, err
}

// InstallManually installs what a person chose on the disk that they named. All else is as the configuration says, and
// as when nobody is there. The configuration is that of a file of theirs; nil: the live system's own, if o.Slot is its
// file.
func (i Installer) InstallManually(
	ctx context.Context, o deploy.InstallOptions, c *config.Config,
) (r deploy.Result, err error) {
	var settings config.Install
	if c == nil && o.Slot != "" {
		if c, err = i.fetchConfig(ctx); c == nil {
			return r, err
		}
		o.OEM, o.PreservedDir = i.OEM, PreservedDir
	}
	if c != nil {
		settings = c.Install
	}
	if r, err = i.install(ctx, o, settings); err == nil {
		i.notify(ctx, i.OnWritten)
	}
	return r, err
}

// install is the one way to a disk.
func (i Installer) install(
	ctx context.Context, o deploy.InstallOptions, settings config.Install,
) (deploy.Result, error) {
	medium, err := grub.ReadEnv(i.GrubEnvFile)
	if err != nil && !errors.Is(err, os.ErrNotExist) { // from the network there is none
		i.printf("What the medium adds to the kernel's command line is lost: %v", err)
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
			files["99_cmdline.yaml"] = overrides // the last of all, as the command line itself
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
	return i.Install(ctx, o)
}

// PartitionSizes are what a configuration wants of the partitions.
func PartitionSizes(p config.Partitions) deploy.Sizes {
	const mib = 1 << 20
	return deploy.Sizes{
		OEM: int64(p.OEM) * mib, Recovery: int64(p.Recovery) * mib, State: int64(p.State) * mib,
		Persistent: int64(p.Persistent) * mib,
	}
}

// Stop ends the installer that works by itself, before somebody installs by hand: it would take another disk, and restart
// the machine.
func Stop(ctx context.Context) error {
	if _, err := host.Systemctl(ctx, "stop", "muster-install.service"); err != nil {
		return fmt.Errorf("stop the automatic installer: %w", err)
	}
	return nil
}

// printf writes a paragraph that a serial console shows whole and that stands out among other lines.
func (i Installer) printf(format string, args ...any) {
	var out strings.Builder
	for line := range strings.SplitSeq(fmt.Sprintf(format, args...), "\n") {
		out.WriteString("\n" + wrap(line))
	}
	fmt.Fprintln(i.Out, out.String()) // a console that is gone is no reason to stop
}

// consoleWidth of a serial console, less the one in which some of them wrap.
const consoleWidth = 79

// wrap breaks a text into lines.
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
