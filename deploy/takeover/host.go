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
	"slices"
	"strings"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/image"
)

// Host is the remote side of a takeover, which runs on the target machine.
type Host struct {
	root     string        // prepended to host paths; empty outside of tests
	dir      string        // holds the received files; removed before kexec
	home     string        // home directory of the SSH user
	sshAddr  netip.Addr    // the local address of the SSH connection; invalid if unknown
	identity *NodeIdentity // nil if the machine is not a node

	collect    func(home string) (preserved, error)
	chooseDisk func(slot int64, w deploy.DiskSelector) (deploy.RunningDisk, error)
	kernel     kexecer
	// scheduleReboot arranges for [Host.Finish] to run during the next coordinated reboot. It returns what that reboot
	// is waiting for.
	scheduleReboot func(ctx context.Context, dir string, identity *NodeIdentity) (reason string, err error)
}

// kexecer boots another kernel from the running one.
type kexecer interface {
	// Probe checks that the kernel can be loaded, without lasting effects.
	Probe(kernel string) error
	Load(kernel, initrd, cmdline string) error
	Unload() error
	// Start boots the loaded kernel. It returns only on failure.
	Start(ctx context.Context) error
}

// NewHost returns the local machine as a takeover target. connection is the value of SSH_CONNECTION. identity is nil if
// the machine is not a node.
func NewHost(dir, home, connection string, identity *NodeIdentity) Host {
	h := Host{
		dir: dir, home: home, identity: identity,
		collect: collectPreserved, chooseDisk: deploy.ChooseRunning, kernel: hostKernel{}, scheduleReboot: scheduleReboot,
	}
	if f := strings.Fields(connection); len(f) == 4 { // client address and port, server address and port
		h.sshAddr, _ = netip.ParseAddr(f[2])
	}
	return h
}

// Serve handles one session. It returns only if the machine keeps running its current system: the takeover failed, was
// declined or was deferred.
func (h Host) Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	var r Request
	if err := receive(in, &r); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	kernel, initrd := filepath.Join(h.dir, "kernel"), filepath.Join(h.dir, "initrd")
	if err := receiveFile(in, kernel, r.KernelSize); err != nil {
		return err
	}
	p, err := h.collect(h.home)
	if err != nil {
		return err
	}
	if h.identity != nil {
		p.nodeName = h.identity.Name
	}
	resp := h.preflight(r, p, kernel)
	if err := send(out, resp); err != nil || len(resp.Blockers) > 0 {
		return err
	}
	if err := receiveFile(in, initrd, r.InitrdSize); errors.Is(err, io.EOF) {
		return nil // the user declined
	} else if err != nil {
		return err
	}
	if err := addConfig(initrd, r.Config, p); err != nil {
		return send(out, result{Error: err.Error()})
	}
	running, _ := os.ReadFile(h.root + "/proc/cmdline") // for its console= parameters
	line := liveCmdline(r, resp.Disk.Selector, string(running))
	if err := h.kernel.Load(kernel, initrd, line); err != nil {
		return send(out, result{Error: describeKexecError(err)})
	}
	// Wait for the client's acknowledgement, so that the new system never boots without the client knowing.
	if err = send(out, result{}); err == nil {
		err = receive(in, &struct{}{})
	}
	if err == nil && h.identity != nil {
		return h.deferUntilReboot(ctx, line, out)
	}
	return h.start(ctx, err)
}

// start boots the loaded kernel, or unloads it if err is not nil.
func (h Host) start(ctx context.Context, err error) error {
	if err == nil {
		err = os.RemoveAll(h.dir) // leave no files for the old system to find after a reboot
	}
	if err != nil {
		return errors.Join(err, h.kernel.Unload())
	}
	return h.kernel.Start(ctx)
}

// preflight runs all checks and reports every blocker at once.
func (h Host) preflight(r Request, p preserved, kernel string) Response {
	resp := Response{
		Name: describeHost(h.root), Preserved: p.describe(), CanLogIn: len(p.authorizedKeys) > 0,
		Deferred: h.identity != nil,
	}
	state := readHostState(h.root)
	if h.identity != nil {
		size, err := h.identity.size(h.root)
		if err != nil {
			resp.Blockers = append(resp.Blockers, err.Error())
		}
		r.MemorySize += 3 * size // three copies: the archive, the initramfs and the unpacked file
		resp.Preserved = append(resp.Preserved, fmt.Sprintf("its site membership, as %s", h.identity.Name))
	}
	resp.Blockers = append(append(resp.Blockers, state.blockers(r)...), checkReachability(p, h.sshAddr)...)
	if len(resp.Blockers) == 0 {
		if err := h.kernel.Probe(kernel); err != nil {
			resp.Blockers = append(resp.Blockers, describeKexecError(err))
		}
	}
	if free, err := image.FreeBytes(h.dir); err == nil && free < r.InitrdSize+spaceReserve {
		resp.Blockers = append(resp.Blockers, fmt.Sprintf("not enough disk space in %s; free up %d MiB", filepath.Dir(h.dir),
			(r.InitrdSize+spaceReserve-free)>>20+1))
	}
	var err error
	if resp.Disk, err = h.chooseDisk(r.SlotSize, r.Disk); err != nil {
		resp.Blockers = append(resp.Blockers, err.Error())
	}
	return resp
}

// receiveFile writes the next size bytes of in to path. It returns io.EOF if nothing was received.
func receiveFile(in io.Reader, path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	n, err := io.CopyN(f, in, size)
	if err = errors.Join(err, f.Close()); err != nil && n > 0 {
		return fmt.Errorf("transfer interrupted after %d of %d MiB: %w", n>>20, size>>20, io.ErrUnexpectedEOF)
	}
	return err
}

// addConfig appends the live system's /oem and /usr/local files to the initrd.
func addConfig(initrd string, site []byte, p preserved) error {
	preservedConfig, err := p.config()
	if err != nil {
		return err
	}
	files := map[string][]byte{"oem/" + PreservedFile: preservedConfig, "oem/90_custom.yaml": site}
	if len(p.authorizedKeys) > 0 {
		if files["local/"+loginFile], err = p.loginConfig(); err != nil {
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

// liveCmdline returns the live system's kernel command line. The permission to overwrite the disk goes there, because a
// file would be copied to the installed system.
func liveCmdline(r Request, selector deploy.DiskSelector, running string) string {
	disk := config.Config{Install: config.Install{Device: selector.Device, Wipe: selector.Wipe}}
	line := []string{
		boot.RootInMemory, "muster.slot=live", "muster.image=" + r.Image, "net.ifnames=1", "panic=5", disk.DiskCmdline(),
	}
	if !strings.Contains(" "+r.Cmdline, " console=") {
		line = append(line, slices.DeleteFunc(strings.Fields(running), func(word string) bool {
			return !strings.HasPrefix(word, "console=")
		})...)
	}
	return strings.TrimSpace(strings.Join(line, " ") + " " + r.Cmdline)
}

// checkReachability returns the reasons why the machine would be unreachable after the takeover.
func checkReachability(p preserved, sshAddr netip.Addr) []string {
	switch {
	case len(p.nics) == 0:
		return []string{"the machine has no address on a physical network interface, and bonds, VLANs and Wi-Fi are " +
			"not preserved; install from a USB drive instead (`muster deploy iso`)"}
	case sshAddr.IsValid() && !sshAddr.IsLoopback() && !p.hasAddress(sshAddr):
		return []string{fmt.Sprintf("you connected to %s, which is not on a physical network interface, and addresses "+
			"on a VPN, bond or VLAN are not preserved; connect to %s instead", sshAddr, p.nics[0].describe())}
	}
	return nil
}

// hostState holds the facts that determine whether a machine can boot a live system from memory.
type hostState struct {
	container     string // container type; empty if not in a container
	secureBoot    bool
	kexecDisabled bool  // kexec is disabled until the next boot
	memory        int64 // total, in bytes
	available     int64 // currently available, in bytes
}

// readHostState reads the state of the machine below root.
func readHostState(root string) (s hostState) {
	read := func(path string) string {
		text, _ := os.ReadFile(root + path) // a missing file means false
		return strings.TrimSpace(string(text))
	}
	s.container = read("/run/systemd/container")
	for path, kind := range map[string]string{"/.dockerenv": "docker", "/run/.containerenv": "podman"} {
		if _, err := os.Stat(root + path); err == nil {
			s.container = kind
		}
	}
	s.secureBoot = upgrade.SecureBootEnabled(root)
	s.kexecDisabled = read("/proc/sys/kernel/kexec_load_disabled") == "1"
	total, available := host.Memory(root)
	s.memory, s.available = int64(total), int64(available)
	return s
}

const (
	// spaceReserve is the bytes reserved for the configuration and for concurrent writes by the running system.
	spaceReserve = 64 << 20
	// unpackOverhead is the memory in bytes that the kernel needs in addition to the packed and unpacked system.
	unpackOverhead = 160 << 20
	// runtimeOverhead is the memory in bytes that the live system needs to run and install, in addition to the slot
	// file.
	runtimeOverhead = 256 << 20
)

// blockers returns the problems that prevent a takeover, each with its fix.
func (s hostState) blockers(r Request) (all []string) {
	addf := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if s.container != "" {
		addf("this is a container (%s), which has no kernel of its own; take over its host instead", s.container)
		return all
	}
	if s.secureBoot {
		addf("Secure Boot is enabled, which blocks kexec; disable it in the firmware settings until Muster is running")
	}
	if s.kexecDisabled {
		addf("kexec is disabled until the next reboot; remove kernel.kexec_load_disabled from /etc/sysctl.conf and " +
			"/etc/sysctl.d, then reboot")
	}
	need := r.MemorySize + max(r.InitrdSize+unpackOverhead, runtimeOverhead)
	switch {
	case s.memory < need:
		addf("the machine has %d MiB of memory, but installing this image needs %d MiB; use a smaller image, or "+
			"install from a USB drive (`muster deploy iso`), which needs less", s.memory>>20, need>>20)
	case s.available < 2*r.InitrdSize+spaceReserve:
		addf("only %d MiB of memory is available, but %d MiB is needed; stop some processes "+
			"to free memory", s.available>>20,
			(2*r.InitrdSize+spaceReserve)>>20)
	}
	return all
}

// describeHost returns the hostname, OS and architecture of the machine.
func describeHost(root string) string {
	name, _ := os.Hostname() // for display only
	release, _ := os.ReadFile(root + "/etc/os-release")
	for line := range strings.Lines(string(release)) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), "PRETTY_NAME="); ok {
			return name + " (" + strings.Trim(value, `"`) + ", " + runtime.GOARCH + ")"
		}
	}
	return name
}
