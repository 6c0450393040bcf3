package hostos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/release"
)

// agentUnit is the agent's systemd unit.
const agentUnit = "muster.service"

// Config holds the settings that make a machine a node.
type Config struct {
	Site []byte // a cloud-config
	// K3s is the source of the K3s binary, and Port is the WireGuard port. Zero values defer to Site.
	K3s  release.Source
	Port int
}

// machineYAML returns a cloud-config with the settings detected for this machine.
func (c Config) machineYAML() ([]byte, error) {
	k3s := map[string]string{}
	for key, value := range map[string]string{"binary": c.K3s.Path, "url": c.K3s.URL, "sha256": c.K3s.SHA256} {
		if value != "" {
			k3s[key] = value
		}
	}
	found := map[string]any{"k3s": k3s}
	if c.Port != 0 {
		found["p2p"] = map[string]any{"vpn": map[string]int{"port": c.Port}}
	}
	text, err := yaml.Marshal(found)
	return append([]byte("#cloud-config\n# Written by `muster deploy join`. Settings in site.yaml "+
		"take precedence.\n"), text...), err
}

// Configure writes the machine's configuration, then enables and starts the agent's unit. probe checks that the agent
// responds. If it does not, or ctx is canceled, the changes are reverted.
func (h Host) Configure(ctx context.Context, c Config, probe func(context.Context) error) error {
	machineYAML, err := c.machineYAML()
	if err != nil {
		return fmt.Errorf("write this machine's configuration: %w", err)
	}
	previous := map[string][]byte{}
	for _, path := range []string{SiteFile, machineFile} {
		text, err := os.ReadFile(h.Root + path)
		if err == nil {
			previous[path] = text
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	err = os.MkdirAll(h.Root+ConfigDir, 0o755)
	if err == nil {
		err = durable.WriteFile(h.Root+machineFile, machineYAML, 0o600)
	}
	if err == nil {
		err = durable.WriteFile(h.Root+SiteFile, c.Site, 0o600)
	}
	if err == nil {
		err = systemctl(ctx, "enable", agentUnit)
	}
	if err == nil {
		err = systemctl(ctx, "restart", agentUnit)
	}
	if err == nil {
		err = waitForAgent(ctx, probe)
	}
	if err == nil {
		return nil
	}
	return errors.Join(err, h.restore(context.WithoutCancel(ctx), previous))
}

// Unconfigure removes the configuration of a site that this machine has left, and disables the agent. The machine
// remains managed by Muster, so removing the package also removes its K3s.
func (h Host) Unconfigure(ctx context.Context) error {
	var errs error
	for _, path := range []string{SiteFile, localOverridesFile} {
		errs = errors.Join(errs, durable.RemoveIfExists(h.Root+path))
	}
	return errors.Join(errs, disableAgent(ctx))
}

// restore puts back the files as they were before Configure.
func (h Host) restore(ctx context.Context, previous map[string][]byte) error {
	var errs error
	for _, path := range []string{SiteFile, machineFile} {
		if text, existed := previous[path]; existed {
			errs = errors.Join(errs, durable.WriteFile(h.Root+path, text, 0o600))
		} else if err := os.Remove(h.Root + path); !errors.Is(err, fs.ErrNotExist) {
			errs = errors.Join(errs, err)
		}
	}
	if _, existed := previous[SiteFile]; existed {
		return errors.Join(errs, systemctl(ctx, "restart", agentUnit))
	}
	return errors.Join(errs, disableAgent(ctx))
}

func disableAgent(ctx context.Context) error {
	err := systemctl(ctx, "disable", "--now", agentUnit)
	_ = systemctl(ctx, "reset-failed", agentUnit) // fails if the unit has not failed
	return err
}

// StartAgent starts the agent's systemd unit.
func StartAgent(ctx context.Context) error { return systemctl(ctx, "start", agentUnit) }

// agentStartTimeout is how long the agent has to respond. Loading the binary from a slow SD card takes seconds.
const agentStartTimeout = time.Minute

// waitForAgent waits until the agent responds. If it does not, the error includes its last log line.
func waitForAgent(ctx context.Context, probe func(context.Context) error) error {
	waitCtx, cancel := context.WithTimeout(ctx, agentStartTimeout) // a hung agent accepts requests but never responds
	defer cancel()
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()
	for probe(waitCtx) != nil {
		select {
		case <-ticker.C:
			if _, err := host.Systemctl(ctx, "is-failed", "--quiet", agentUnit); err != nil {
				continue
			}
		case <-waitCtx.Done():
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
		// Without a journal the line is empty.
		line, _ := process.Output(ctx, "journalctl", "--unit="+agentUnit, "--lines=1", "--output=cat", "--no-pager")
		return fmt.Errorf("the agent failed to start: %s; `journalctl -u muster` has its log", strings.TrimSpace(line))
	}
	return nil
}

func systemctl(ctx context.Context, args ...string) error {
	_, err := host.Systemctl(ctx, append([]string{"--quiet"}, args...)...)
	return err
}
