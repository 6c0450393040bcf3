package takeover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/image"
)

// Host is the machine that is taken over, seen from itself.
type Host struct {
	root    string     // prepended to what is read of it; empty outside of tests
	folder  string     // has room for what comes, and goes before the machine leaves its system
	home    string     // of the person who came
	arrived netip.Addr // by which they came; invalid: nobody knows
	place   *Place     // in a site; nil: it is no node

	look   func(home string) (kept, error)
	disk   func(slot int64, w deploy.Wish) (deploy.Running, error)
	kernel kernel
	// turn has [Host.Leave] called when this machine restarts and its site can spare it. Why is what it waits for.
	turn func(ctx context.Context, folder string, place *Place) (why string, err error)
}

// kernel is the one that runs, and that is to start another.
type kernel interface {
	// Try tells whether it would, and changes nothing.
	Try(kernel string) error
	Load(kernel, initrd, cmdline string) error
	Unload() error
	// Start leaves this system for what was loaded. It returns only when that failed.
	Start(ctx context.Context) error
}

// This is the machine that the program runs on. Connection is SSH_CONNECTION of the person who came. Place is nil where
// the machine is no node.
func This(folder, home, connection string, place *Place) Host {
	h := Host{
		folder: folder, home: home, place: place, look: lookKept, disk: deploy.ChooseRunning, kernel: running{}, turn: waitForTurn,
	}
	if f := strings.Fields(connection); len(f) == 4 { // from address and port, to address and port
		h.arrived, _ = netip.ParseAddr(f[2])
	}
	return h
}

// Serve answers one session. When it returns nothing was changed on the machine, which has left its system else.
func (h Host) Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	var r Request
	if err := receive(in, &r); err != nil {
		return fmt.Errorf("read what is asked: %w", err)
	}
	kernel, initrd := filepath.Join(h.folder, "kernel"), filepath.Join(h.folder, "initrd")
	if err := take(in, kernel, r.Kernel); err != nil {
		return err
	}
	k, err := h.look(h.home)
	if err != nil {
		return err
	}
	if h.place != nil {
		k.node = h.place.Name
	}
	a := h.answer(r, k, kernel)
	if err := send(out, a); err != nil || len(a.Obstacles) > 0 {
		return err
	}
	if err := take(in, initrd, r.System); errors.Is(err, io.EOF) {
		return nil // the person did not agree
	} else if err != nil {
		return err
	}
	if err := addConfig(initrd, r.Config, k); err != nil {
		return send(out, result{Failed: err.Error()})
	}
	running, _ := os.ReadFile(h.root + "/proc/cmdline") // for its consoles
	line := cmdline(r, a.Disk.Permission, string(running))
	if err := h.kernel.Load(kernel, initrd, line); err != nil {
		return send(out, result{Failed: why(err)})
	}
	// Both sides know that it starts, or it does not.
	if err = send(out, result{}); err == nil {
		err = receive(in, &struct{}{})
	}
	if err == nil && h.place != nil {
		return h.wait(ctx, line, out)
	}
	return h.start(ctx, err)
}

// start leaves this system for the one that is loaded, unless there is an error.
func (h Host) start(ctx context.Context, err error) error {
	if err == nil {
		err = os.RemoveAll(h.folder) // a restart finds nothing of this
	}
	if err != nil {
		return errors.Join(err, h.kernel.Unload())
	}
	return h.kernel.Start(ctx)
}

// answer looks at everything, and says all reasons at once.
func (h Host) answer(r Request, k kept, kernel string) Answer {
	a := Answer{Name: system(h.root), Keeps: k.words(), Login: len(k.logins) > 0, Turn: h.place != nil}
	state := facts(h.root)
	if h.place != nil {
		size, err := h.place.size(h.root)
		if err != nil {
			a.Obstacles = append(a.Obstacles, err.Error())
		}
		r.Memory += 3 * size // packed, as it came and as a file
		a.Keeps = append(a.Keeps, fmt.Sprintf("its place in the site, as %s", h.place.Name))
	}
	a.Obstacles = append(append(a.Obstacles, state.obstacles(r)...), reach(k, h.arrived)...)
	if len(a.Obstacles) == 0 {
		if err := h.kernel.Try(kernel); err != nil {
			a.Obstacles = append(a.Obstacles, why(err))
		}
	}
	if room, err := image.FreeBytes(h.folder); err == nil && room < r.System+roomBeside {
		a.Obstacles = append(a.Obstacles, fmt.Sprintf("%s has too little room: free %d MiB there", filepath.Dir(h.folder),
			(r.System+roomBeside-room)>>20+1))
	}
	var err error
	if a.Disk, err = h.disk(r.Slot, r.Wish); err != nil {
		a.Obstacles = append(a.Obstacles, err.Error())
	}
	return a
}

// take keeps what comes in a file. io.EOF says that nothing came.
func take(in io.Reader, path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	n, err := io.CopyN(f, in, size)
	if err = errors.Join(err, f.Close()); err != nil && n > 0 {
		return fmt.Errorf("cut off after %d of %d MiB: %w", n>>20, size>>20, io.ErrUnexpectedEOF)
	}
	return err
}

// addConfig appends what the live system finds in /oem and /usr/local.
func addConfig(initrd string, site []byte, k kept) error {
	own, err := k.config()
	if err != nil {
		return err
	}
	files := map[string][]byte{"oem/" + KeptFile: own, "oem/90_custom.yaml": site}
	if len(k.logins) > 0 {
		if files["local/"+loginFile], err = k.login(); err != nil {
			return err
		}
	}
	return addFiles(initrd, files)
}

func addFiles(initrd string, files map[string][]byte) error {
	f, err := os.OpenFile(initrd, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(boot.WriteLiveFiles(f, files), f.Close())
}

// cmdline is the live system's. The permission to install over a disk stands there and not in a file, which the installed
// system would have, too.
func cmdline(r Request, permission deploy.Wish, running string) string {
	disk := config.Config{Install: config.Install{Device: permission.Device, Wipe: permission.Wipe}}
	line := []string{
		boot.RootInMemory, "muster.slot=live", "muster.image=" + r.Image, "net.ifnames=1", "panic=5", disk.DiskCmdline(),
	}
	if !strings.Contains(" "+r.Cmdline, " console=") {
		var consoles []string
		for word := range strings.FieldsSeq(running) {
			if strings.HasPrefix(word, "console=") {
				consoles = append(consoles, word)
			}
		}
		if len(consoles) == 0 {
			consoles = []string{"console=tty1", "console=ttyS0,115200n8"}
		}
		line = append(line, consoles...)
	}
	return strings.TrimSpace(strings.Join(line, " ") + " " + r.Cmdline)
}

// reach says why nobody would reach the machine afterwards.
func reach(k kept, arrived netip.Addr) []string {
	switch {
	case len(k.cards) == 0:
		return []string{"it has no address on a network card of its own, and bonds, VLANs and wireless networks are not taken " +
			"along: install it from a stick (`muster deploy iso`)"}
	case arrived.IsValid() && !arrived.IsLoopback() && !k.has(arrived):
		return []string{fmt.Sprintf("you came by its address %s, which is on no network card of its own (a VPN, a bond or a "+
			"VLAN?) and would be gone: come by %s", arrived, k.cards[0].words())}
	}
	return nil
}

// state is what decides whether a machine can start a live system from memory.
type state struct {
	container  string // its kind; empty: this is a machine
	secureBoot bool
	locked     bool  // kexec was switched off for good
	memory     int64 // bytes, in all
	available  int64 // bytes that programs can have now
}

// facts reads the state of the machine below root.
func facts(root string) (s state) {
	read := func(path string) string {
		text, _ := os.ReadFile(root + path) // absent: it is not so
		return strings.TrimSpace(string(text))
	}
	s.container = read("/run/systemd/container")
	for path, kind := range map[string]string{"/.dockerenv": "docker", "/run/.containerenv": "podman"} {
		if _, err := os.Stat(root + path); err == nil {
			s.container = kind
		}
	}
	s.secureBoot = upgrade.SecureBootEnabled(root)
	s.locked = read("/proc/sys/kernel/kexec_load_disabled") == "1"
	total, available := host.Memory(root)
	s.memory, s.available = int64(total), int64(available)
	return s
}

const (
	// roomBeside in bytes is for the configuration, and what the running system writes meanwhile.
	roomBeside = 64 << 20
	// unpacks in bytes is what a kernel needs beside a packed system and the same unpacked.
	unpacks = 160 << 20
	// runs in bytes is what the live system needs beside the slot file, to run and to install.
	runs = 256 << 20
)

// obstacles says what keeps the machine from being taken over, and what to do.
func (s state) obstacles(r Request) (all []string) {
	say := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if s.container != "" {
		say("this is a container (%s), which has no kernel of its own: take over the machine that it runs on", s.container)
		return all
	}
	if s.secureBoot {
		say("Secure Boot is on, and a kernel under it starts no other one: switch it off in the settings of the machine's firmware until " +
			"our system runs")
	}
	if s.locked {
		say("its kernel lets nobody start another one until it restarts: take kernel.kexec_load_disabled out of " +
			"/etc/sysctl.conf and /etc/sysctl.d, and restart the machine")
	}
	need := r.Memory + max(r.System+unpacks, runs)
	switch {
	case s.memory < need:
		say("it has %d MiB of memory, and the image needs %d there while it installs: install from a stick (`muster deploy "+
			"iso`), which needs less, or use a smaller image", s.memory>>20, need>>20)
	case s.available < 2*r.System+roomBeside:
		say("%d MiB of its memory are free, and %d are needed: stop programs that use much", s.available>>20,
			(2*r.System+roomBeside)>>20)
	}
	return all
}

// system names the machine below root.
func system(root string) string {
	name, _ := os.Hostname() // for people
	release, _ := os.ReadFile(root + "/etc/os-release")
	for line := range strings.Lines(string(release)) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), "PRETTY_NAME="); ok {
			return name + " (" + strings.Trim(value, `"`) + ", " + runtime.GOARCH + ")"
		}
	}
	return name
}
