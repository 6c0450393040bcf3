package vpn

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/host"
)

// Resolver points the machine's resolver at the mesh's DNS, with a drop-in if systemd-resolved is running and otherwise
// through /etc/resolv.conf. Both are ephemeral on the immutable OS, and Restore reverts the change.
type Resolver struct {
	// Root is prepended to every path. It is empty except in tests.
	Root string
	// Reload makes systemd-resolved reread its drop-ins. The default runs systemctl.
	Reload func(context.Context) error
}

const (
	resolvConf     = "/etc/resolv.conf"
	resolvedRun    = "/run/systemd/resolve"
	resolvedDropIn = "/run/systemd/resolved.conf.d/muster.conf"
	// resolvedUpstreamConf lists systemd-resolved's upstream servers.
	resolvedUpstreamConf = "/run/systemd/resolve/resolv.conf"
	// managedHeader marks a resolv.conf that Muster wrote. The file embeds the original as comments, so that the two
	// cannot be separated.
	managedHeader      = "# written by muster; what was here before:\n"
	originalLinePrefix = "#| "
)

// Use makes server the machine's resolver and returns the servers that were in
// use before, which the mesh's DNS should forward to.
func (r Resolver) Use(ctx context.Context, server netip.Addr, search string) ([]netip.AddrPort, error) {
	if _, err := os.Stat(r.path(resolvedRun)); err == nil {
		return r.useResolved(ctx, server, search)
	}
	current, err := os.ReadFile(r.path(resolvConf))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("use mesh DNS: %w", err)
	}
	before, ours := originalConf(current)
	if !ours {
		before = current
	}
	text := renderConf(server, search, before)
	if !bytes.Equal(current, text) {
		if err := r.writeConf(text); err != nil {
			return nil, fmt.Errorf("use mesh DNS: %w", err)
		}
	}
	return nameservers(before, server), nil
}

func (r Resolver) useResolved(ctx context.Context, server netip.Addr, search string) ([]netip.AddrPort, error) {
	upstream, err := os.ReadFile(r.path(resolvedUpstreamConf))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("use mesh DNS: %w", err)
	}
	text := fmt.Sprintf("[Resolve]\nDNS=%s\nDomains=~. %s\n", server, search)
	path := r.path(resolvedDropIn)
	wrote, err := durable.WriteIfChanged(path, []byte(text), 0o644)
	if err != nil {
		return nil, fmt.Errorf("use mesh DNS: %w", err)
	}
	if !wrote {
		return nameservers(upstream, server), nil
	}
	if err := r.reload(ctx); err != nil {
		return nil, errors.Join(err, os.Remove(path)) // so that the next call retries
	}
	return nameservers(upstream, server), nil
}

// Restore reverts Use. It is idempotent.
func (r Resolver) Restore(ctx context.Context) error {
	if err := os.Remove(r.path(resolvedDropIn)); err == nil {
		return r.reload(ctx)
	}
	current, err := os.ReadFile(r.path(resolvConf))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("restore resolver: %w", err)
	}
	before, ours := originalConf(current)
	if !ours {
		return nil
	}
	if err := r.writeConf(before); err != nil {
		return fmt.Errorf("restore resolver: %w", err)
	}
	return nil
}

// renderConf returns a resolv.conf(5) that uses the mesh's DNS and embeds the original, whose search domains and
// options still apply.
func renderConf(server netip.Addr, search string, before []byte) []byte {
	text := []byte(managedHeader)
	for line := range bytes.Lines(before) {
		text = append(append(text, originalLinePrefix...), line...)
	}
	if len(before) > 0 && before[len(before)-1] != '\n' {
		text = append(text, '\n')
	}
	var options []byte
	for line := range strings.Lines(string(before)) {
		switch words := strings.Fields(line); {
		case len(words) < 2:
		case words[0] == "search", words[0] == "domain": // the last line wins
			search = strings.Join(append([]string{strings.Fields(search)[0]}, words[1:]...), " ")
		case words[0] == "options":
			options = fmt.Appendln(options, strings.Join(words, " "))
		}
	}
	return append(fmt.Appendf(text, "nameserver %s\nsearch %s\n", server, search), options...)
}

// originalConf extracts the original from a resolv.conf. ours is false if Muster did not write conf.
func originalConf(conf []byte) (before []byte, ours bool) {
	rest, ours := bytes.CutPrefix(conf, []byte(managedHeader))
	for line := range bytes.Lines(rest) {
		if line, tagged := bytes.CutPrefix(line, []byte(originalLinePrefix)); tagged {
			before = append(before, line...)
		}
	}
	return before, ours
}

// writeConf replaces resolv.conf, or its symlink's target (as with resolvconf). It writes in place if renaming fails,
// as when a container or the lab has bind-mounted the file.
func (r Resolver) writeConf(data []byte) error {
	path, mode := r.path(resolvConf), os.FileMode(0o644)
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	if info, err := os.Stat(path); err == nil {
		mode = info.Mode().Perm()
	}
	if err := durable.WriteFile(path, data, mode); err == nil {
		return nil
	}
	return os.WriteFile(path, data, mode)
}

func (r Resolver) reload(ctx context.Context) error {
	if r.Reload != nil {
		return r.Reload(ctx)
	}
	if _, err := host.Systemctl(ctx, "try-reload-or-restart", "systemd-resolved"); err != nil {
		return fmt.Errorf("reload systemd-resolved: %w", err)
	}
	return nil
}

func (r Resolver) path(p string) string { return filepath.Join(r.Root, p) }

// nameservers returns the servers in a resolv.conf(5), except self.
func nameservers(conf []byte, self netip.Addr) []netip.AddrPort {
	var all []netip.AddrPort
	for line := range strings.Lines(string(conf)) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		if a, err := netip.ParseAddr(fields[1]); err == nil && a != self {
			all = append(all, netip.AddrPortFrom(a, 53))
		}
	}
	return all
}
