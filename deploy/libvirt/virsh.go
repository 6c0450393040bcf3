package libvirt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// Virsh runs virsh with the given arguments and returns its output. The error includes virsh's error message.
type Virsh func(ctx context.Context, stdin string, args ...string) (string, error)

// systemVirsh runs the installed virsh. It defaults to the system libvirt instance, because a user session cannot
// create networks.
func systemVirsh(ctx context.Context, stdin string, args ...string) (string, error) {
	address := cmp.Or(os.Getenv("LIBVIRT_DEFAULT_URI"), "qemu:///system")
	cmd := exec.CommandContext(ctx, "virsh", append([]string{"--quiet", "--connect", address}, args...)...)
	cmd.Env = append(os.Environ(), "LC_ALL=C") // hints matches English messages
	var out, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &stderr
	err := cmd.Run()
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	if text := strings.TrimSpace(stderr.String()); err != nil && text != "" {
		err = errors.New(strings.ReplaceAll(strings.ReplaceAll(text, "error: ", ""), "\n", ": "))
	}
	return out.String(), err
}

// hints maps virsh error messages to fixes.
var hints = []struct{ match, text string }{
	{"executable file not found", "install libvirt: `apt-get install libvirt-daemon-system libvirt-clients " +
		"qemu-system-x86` on Debian and Ubuntu"},
	{"polkit", "run as root, or add your user to the libvirt group"},
	{"sock': Permission denied", "run as root, or add your user to the libvirt group"}, // not QEMU's access to a file
	{"sock': No such file", "libvirt is not running; start it with `systemctl start libvirtd`"},
	{"sock': Connection refused", "libvirt is not running; start it with `systemctl start libvirtd`"},
	{"arch 'aarch64'", "install QEMU for arm64 (qemu-system-arm and qemu-efi-aarch64 on Debian and Ubuntu)"},
	{"Unable to find any firmware", "install UEFI firmware (ovmf, or qemu-efi-aarch64 for arm64, on Debian and Ubuntu)"},
	{"swtpm", "--tpm needs swtpm and swtpm-tools"},
	{"TPM version", "--tpm needs swtpm and swtpm-tools"},
	{"emulator", "install QEMU (qemu-system-x86 on Debian and Ubuntu)"},
}

// run runs a command and adds a hint to known errors.
func (v Virsh) run(ctx context.Context, stdin string, args ...string) (string, error) {
	out, err := v(ctx, stdin, args...)
	if err == nil {
		return strings.TrimSpace(out), nil
	}
	err = fmt.Errorf("virsh %s: %w", args[0], err)
	if address, invalid := url.Parse(os.Getenv("LIBVIRT_DEFAULT_URI")); invalid == nil && address.Scheme != "" {
		err = fmt.Errorf("%w (LIBVIRT_DEFAULT_URI is %s)", err, address.Redacted())
	}
	for _, a := range hints {
		if strings.Contains(err.Error(), a.match) {
			return "", fmt.Errorf("%w; %s", err, a.text)
		}
	}
	return "", err
}

// runAll runs commands until one fails.
func (v Virsh) runAll(ctx context.Context, commands [][]string) error {
	for _, command := range commands {
		if _, err := v.run(ctx, "", command...); err != nil {
			return err
		}
	}
	return nil
}

func (v Virsh) define(ctx context.Context, command, xml string) error {
	_, err := v.run(ctx, xml, command, "/dev/stdin")
	return err
}

// inventory lists the host's resources.
type inventory struct {
	names           map[string][]string // by kind
	defined, active []string            // UUIDs
}

func (inv inventory) has(r resource) bool      { return slices.Contains(inv.defined, r.UUID) }
func (inv inventory) isActive(r resource) bool { return slices.Contains(inv.active, r.UUID) }

// checkName fails with [ErrNameTaken] if another resource has r's name.
func (inv inventory) checkName(r resource) error {
	if !inv.has(r) && slices.Contains(inv.names[r.Kind], r.Name) {
		return fmt.Errorf("libvirt's %s %s %w; rename or remove it", r.Kind, r.Name, ErrNameTaken)
	}
	return nil
}

func (v Virsh) inventory(ctx context.Context) (inv inventory, err error) {
	list := func(args ...string) []string {
		if err != nil {
			return nil
		}
		var out string
		out, err = v.run(ctx, "", args...)
		return strings.Fields(out)
	}
	inv.names = map[string][]string{}
	for _, kind := range []struct{ name, command string }{{"domain", "list"}, {"network", "net-list"}, {"pool", "pool-list"}} {
		inv.names[kind.name] = list(kind.command, "--all", "--name")
		inv.defined = append(inv.defined, list(kind.command, "--all", "--uuid")...)
		inv.active = append(inv.active, list(kind.command, "--uuid")...)
	}
	return inv, err
}
