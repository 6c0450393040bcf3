// Package installer puts an image on the disk of a machine as the machine's configuration says: by itself, with nobody
// there, or as a person says who typed `muster install`. It is where a configuration meets a disk: internal/config reads the
// one, package deploy picks and writes the other.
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
	// Slot is the file that it runs from.
	Slot = "/run/initramfs/cos-state/cOS/live.img"
	// LiveMode is there in a live system and nowhere else; the name is Kairos's.
	LiveMode = "/run/cos/live_mode"
	// Kept is a folder with what the machine keeps of the system that it had, if anything. The installed system finds the
	// files in its /usr/local.
	Kept = "/usr/local/.kept"
)

const (
	// lookAgain is how soon a disk that is plugged in is seen.
	lookAgain = 5 * time.Second
	// longestPause is before another try to write a disk. Each one writes up to gigabytes, and nobody may be there for
	// months: flash wears out.
	longestPause = time.Hour
	// sayAgain is how soon somebody who comes by reads what is wrong.
	sayAgain = time.Minute
	// leaveAfter is for the disks of a machine to appear that may have another system to start.
	leaveAfter = time.Minute
	// tellFor is how long a server may be away that is told something.
	tellFor = time.Minute
)

// Source gives a configuration to this machine. Nil: there is none but what the live system has in /oem.
type Source func(ctx context.Context) ([]byte, error)

// Own is the source of a machine whose medium brings a configuration, or that got one already.
func Own(context.Context) ([]byte, error) { return nil, nil }

// Installer writes a disk of this machine.
type Installer struct {
	OEM     string         // the live system's /oem, which the disk gets, too
	Sources []Source       // asked in this order, until there is a configuration that makes a node
	Config  config.Sources // how a configuration is read: the command line, what fetches, remembers and checks
	Choose  func(slot string, w deploy.Wish) (deploy.Device, error)
	Install func(ctx context.Context, o deploy.InstallOptions) (deploy.Result, error)
	// Environment is the medium's (grub.Env). What it adds to the kernel's command line, it adds on the disk, too.
	Environment string
	Progress    func(image.Progress)
	Restart     func(ctx context.Context, off bool) error // restarts the machine, or switches it off
	Out         io.Writer                                 // gets sentences for people, a paragraph with each call
	Leave       func() map[string][]byte                  // more files for /oem of the installed system, by path
	// Written is told that the disk has a system and that the machine restarts, also when an earlier run has written
	// it. Nil: the installer is gone from a machine that restarts, or its menu starts the disk.
	Written func(ctx context.Context) error
	// Declined is told why this machine is not installed, and restarts into what it had. It is nil for a medium, which
	// somebody has put into the machine. The network installs whoever starts from it, and people wait for their own
	// systems.
	Declined func(ctx context.Context, why string) error
}

// Run returns when the machine is about to restart, or nothing is to be done by itself. Its error is the context's, or
// that of the restart.
func (i Installer) Run(ctx context.Context) error {
	i.say("Muster installs itself on this machine.")
	disk, wanted, err := i.run(ctx)
	switch {
	case errors.As(err, new(settled)) && errors.Is(err, deploy.ErrInstalled):
		wanted = config.Install{Reboot: true}
		i.say("%s has a finished Muster. The machine restarts from it. If this comes again and again, the firmware does "+
			"not start that disk: look at its boot order.", disk.Path)
	case errors.As(err, new(settled)):
		i.say("NOT INSTALLED. The machine restarts, and starts what it had before.\n%v", err)
		i.tell(ctx, func(ctx context.Context) error { return i.Declined(ctx, err.Error()) })
		return i.Restart(ctx, false)
	case err != nil:
		return err
	case !wanted.Auto:
		i.say("The configuration has install.auto: false. `muster install --device DISK` installs this machine.")
		return nil
	case wanted.PowerOff:
		i.say("Muster is installed on %s. The machine switches itself off.", disk.Path)
	case wanted.Reboot:
		i.say("Muster is installed on %s. The machine restarts.", disk.Path)
	default:
		i.say("Muster is installed on %s. Restart the machine.", disk.Path)
	}
	i.tell(ctx, i.Written)
	if !wanted.PowerOff && !wanted.Reboot {
		return nil
	}
	return i.Restart(ctx, wanted.PowerOff)
}

// tell tells the server that the machine restarts, or says on the console that it cannot: at worst the installer starts
// once more. The machine may have no address yet.
func (i Installer) tell(ctx context.Context, what func(context.Context) error) {
	if what == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, tellFor)
	defer cancel()
	for {
		err := what(ctx)
		if err == nil {
			return
		}
		if process.Sleep(ctx, lookAgain) != nil {
			i.say("%v", err)
			return
		}
	}
}

// settled ends the waiting.
type settled struct{ error }

func (s settled) Unwrap() error { return s.error }

// run installs, unless the configuration says that a person does. Its error is the context's, or settled.
func (i Installer) run(ctx context.Context) (disk deploy.Device, wanted config.Install, err error) {
	begun := time.Now()
	choose := func() (err error) {
		disk, err = i.choose(wanted, begun)
		return err
	}
	if i.Declined != nil {
		// Before the configuration: it is secret, and its server counts whom it gives it to. The kernel's command line
		// says which disk it wants, unless the server could not read what config_url names.
		if early, err := i.read(ctx, nil); err == nil && !early.Origin("install.device").IsDefault() {
			wanted = early.Install
			err := i.until(ctx, func() error {
				if err := choose(); errors.As(err, new(settled)) || errors.As(err, new(deploy.OccupiedError)) {
					return err
				}
				return nil // the rest is said below, when who installs by hand has a configuration
			})
			if err != nil {
				return disk, wanted, err
			}
		}
	}
	var outcomes []config.SummaryLine
	err = i.until(ctx, func() error {
		c, err := i.configuration(ctx)
		if err == nil {
			wanted, outcomes = c.Install, c.Summary()
		}
		return err
	})
	if err != nil || !wanted.Auto {
		return disk, wanted, err
	}
	i.say("What its configuration makes of this machine:%s", lines(outcomes))
	err = i.until(ctx, func() error {
		if err := choose(); err != nil {
			return err
		}
		i.say("Muster is being installed on %s. Leave the power on.", strings.TrimSpace(disk.Path+" "+disk.Model))
		_, err := i.install(ctx, deploy.InstallOptions{
			Device: disk.Path, Slot: Slot, OEM: i.OEM, Kept: Kept, Firmware: deploy.FirmwareBoth, Progress: i.Progress,
			Confirm: func(deploy.Plan) (bool, error) { return true, nil }, // the disk rule did
		}, wanted)
		if err != nil {
			return brokenOff{err}
		}
		return nil
	})
	return disk, wanted, err
}

func lines(outcomes []config.SummaryLine) string {
	var all strings.Builder
	for _, o := range outcomes {
		all.WriteString("\n" + o.What + ": " + o.Text)
	}
	return all.String()
}

// choose asks the disk rule. A machine that started from the network is not kept for long when it may have another
// system to start.
func (i Installer) choose(wanted config.Install, begun time.Time) (deploy.Device, error) {
	disk, err := i.Choose(Slot, deploy.Wish{
		Device: wanted.Device, Wipe: wanted.Wipe, Sizes: Sizes(wanted.Partitions),
	})
	occupied := errors.As(err, new(deploy.OccupiedError))
	switch {
	case i.Declined == nil:
	case errors.Is(err, deploy.ErrInstalled), occupied && time.Since(begun) >= leaveAfter:
		err = settled{err}
	case occupied:
		err = fmt.Errorf("%w\nIn a minute the machine restarts, and starts what it had before. To install it all the same, "+
			"log in and type: muster install --device DISK", err)
	}
	return disk, err
}

// brokenOff is an installation that failed on the way.
type brokenOff struct{ error }

func (b brokenOff) Unwrap() error { return b.error }

// until calls do until it succeeds or ctx ends: a disk may be plugged in, or a server come back.
func (i Installer) until(ctx context.Context, do func() error) error {
	var said string
	var at time.Time
	for pause := lookAgain; ; {
		err := do()
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.As(err, new(settled)):
			return err
		case errors.As(err, new(brokenOff)):
			pause = min(2*pause, longestPause)
		default:
			pause = lookAgain
		}
		if text := err.Error(); text != said || time.Since(at) >= sayAgain {
			i.say("NOT INSTALLED YET. This machine tries again in %s. If you correct its configuration, restart it.\n%s",
				pause, text)
			said, at = text, time.Now()
		}
		_ = process.Sleep(ctx, pause)
	}
}

var errNoConfiguration = errors.New("this machine has no configuration: make the installer with one that has a " +
	"p2p.network_token (`muster deploy iso --config site.yaml`)")

// configuration returns what the live system has, once that makes a node. Who installs by hand does without: then it comes
// with an error.
func (i Installer) configuration(ctx context.Context) (c *config.Config, err error) {
	for _, source := range i.Sources {
		file, err := source(ctx)
		if err == nil && file != nil { // it came once, and who installs by hand needs it, too
			err = os.WriteFile(filepath.Join(i.OEM, "90_custom.yaml"), file, 0o600)
		}
		if err != nil {
			return nil, err
		}
		if c, err = i.read(ctx, nil); err != nil || isForMachine(c) {
			return c, err
		}
	}
	return c, errNoConfiguration
}

// isForMachine: one without a site may be for people alone, who may log in to the live system.
func isForMachine(c *config.Config) bool {
	return c.P2P.NetworkToken != "" || c.K3s.Enabled || !c.Origin("install.auto").IsDefault()
}

// Check says why this machine can do nothing with a configuration.
func (i Installer) Check(ctx context.Context, file []byte) error {
	c, err := i.read(ctx, file)
	if err == nil && !isForMachine(c) {
		err = errors.New("it has no p2p.network_token")
	}
	return err
}

// read reads a configuration that was offered; nil: what the live system has. When a server is out of reach that has more
// of it, it comes with an error.
func (i Installer) read(ctx context.Context, offered []byte) (*config.Config, error) {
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
			i.say("%s", w)
		}
	}
	return c, err
}

// ByHand installs what a person chose on the disk that they named. All else is as the configuration says, and as when
// nobody is there. The configuration is that of a file of theirs; nil: the live system's own, if o.Slot is its file.
func (i Installer) ByHand(
	ctx context.Context, o deploy.InstallOptions, c *config.Config,
) (r deploy.Result, err error) {
	var wanted config.Install
	if c == nil && o.Slot != "" {
		if c, err = i.configuration(ctx); c == nil {
			return r, err
		}
		o.OEM, o.Kept = i.OEM, Kept
	}
	if c != nil {
		wanted = c.Install
	}
	if r, err = i.install(ctx, o, wanted); err == nil {
		i.tell(ctx, i.Written)
	}
	return r, err
}

// install is the one way to a disk.
func (i Installer) install(
	ctx context.Context, o deploy.InstallOptions, wanted config.Install,
) (deploy.Result, error) {
	medium, err := grub.ReadEnv(i.Environment)
	if err != nil && !errors.Is(err, os.ErrNotExist) { // from the network there is none
		i.say("What the medium adds to the kernel's command line is lost: %v", err)
	}
	files := map[string][]byte{}
	if o.OEM != "" && i.Config.Cmdline != "" {
		line, err := os.ReadFile(i.Config.Cmdline)
		if err != nil {
			return deploy.Result{}, err
		}
		typed, err := config.FromCmdline(string(line), medium.ExtraCmdline, wanted.ExtraCmdline)
		if err != nil {
			return deploy.Result{}, err
		}
		if typed != nil {
			files["99_cmdline.yaml"] = typed // the last of all, as the command line itself
		}
	}
	o.Sizes, o.Extra = Sizes(wanted.Partitions), deploy.Cmdline(medium.ExtraCmdline, wanted.ExtraCmdline, o.Extra)
	o.Leave = func() map[string][]byte {
		if i.Leave != nil {
			maps.Copy(files, i.Leave())
		}
		return files
	}
	return i.Install(ctx, o)
}

// Sizes are what a configuration wants of the partitions.
func Sizes(p config.Partitions) deploy.Sizes {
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

// say writes a paragraph that a serial console shows whole and that stands out among other lines.
func (i Installer) say(format string, args ...any) {
	var out strings.Builder
	for line := range strings.SplitSeq(fmt.Sprintf(format, args...), "\n") {
		out.WriteString("\n" + fold(line))
	}
	fmt.Fprintln(i.Out, out.String()) // a console that is gone is no reason to stop
}

// columns of a serial console, less the one in which some of them wrap.
const columns = 79

// fold breaks a text into lines.
func fold(text string) string {
	var out strings.Builder
	at := 0
	for word := range strings.FieldsSeq(text) {
		switch size := len([]rune(word)); {
		case at == 0:
			at = size
		case at+1+size > columns:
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
