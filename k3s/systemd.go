package k3s

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/k3s/flags"
)

// unitSpec describes K3s's systemd unit.
type unitSpec struct {
	role   Role
	binary string
	args   []string
	env    map[string]string
	// removeBeforeStart is a file that is deleted before every start of K3s. It may be empty.
	removeBeforeStart string
	// skipIfExists is a file whose existence keeps K3s from starting. It may be empty.
	skipIfExists string
	// requireOneOf keeps K3s from starting unless one of these files or directories has a size. It may be zero.
	requireOneOf [2]string
}

// systemd runs K3s under its standard units, k3s.service and k3s-agent.service. If the OS image ships them, it writes
// only a drop-in. Everything goes into unitDir, so that the next boot starts from the site's current state.
type systemd struct {
	root string // empty except in tests
	// systemctl runs systemctl(1) and returns what it prints.
	systemctl func(ctx context.Context, args ...string) (string, error)
	// journal returns the end of a unit's log.
	journal func(ctx context.Context, unit string) (string, error)
}

const unitDir = "/run/systemd/system"

func readJournal(ctx context.Context, unit string) (string, error) {
	return process.Output(ctx, "journalctl", "--unit="+unit, "--lines=2000", "--output=cat", "--no-pager", "--quiet")
}

// unitName returns K3s's standard unit name for the role.
func unitName(role Role) string {
	if role == Agent {
		return "k3s-agent.service"
	}
	return "k3s.service"
}

// shortUnitName is the unit's name as a user types it.
func shortUnitName(role Role) string { return strings.TrimSuffix(unitName(role), ".service") }

// systemdUnit is K3s's own unit, as its installer writes it.
const systemdUnit = `# Written by muster at every start.
[Unit]
Description=Lightweight Kubernetes (%[1]s)
Documentation=https://k3s.io
Wants=network-online.target
After=network-online.target

[Service]
Type=notify
KillMode=process
Delegate=yes
LimitNOFILE=1048576
LimitNPROC=infinity
LimitCORE=infinity
TasksMax=infinity
TimeoutStartSec=0
Restart=always
RestartSec=5s
`

// start starts p, unless K3s already runs in that role. If nothing has changed, it costs one systemctl query.
func (s systemd) start(ctx context.Context, p unitSpec) error {
	name := unitName(p.role)
	was, err := s.show(ctx, name)
	if err != nil {
		return fmt.Errorf("start K3s: %w", err)
	}
	changed, err := s.writeUnit(name, p, was)
	if err != nil {
		return fmt.Errorf("start K3s: %w", err)
	}
	// An earlier agent may have exited between writing and reloading.
	if changed || was["NeedDaemonReload"] == "yes" || was["LoadState"] != "loaded" {
		if _, err := s.systemctl(ctx, "daemon-reload"); err != nil {
			return fmt.Errorf("start K3s: %w", err)
		}
	}
	switch was["ActiveState"] {
	case "active", "reloading", "activating":
		return nil // includes the delay between systemd's restarts
	}
	// K3s signals readiness only once it serves, which can take arbitrarily long. Do not wait for the job; State
	// reports the result.
	if _, err := s.systemctl(ctx, "start", "--no-block", name); err != nil {
		return fmt.Errorf("start K3s: %w", err)
	}
	return nil
}

// show returns the properties of a unit that this file reads.
func (s systemd) show(ctx context.Context, name string) (map[string]string, error) {
	out, err := s.systemctl(ctx, "show", "--property=LoadState,ActiveState,FragmentPath,NeedDaemonReload,MainPID,NRestarts", name)
	if err != nil {
		return nil, err
	}
	properties := map[string]string{}
	for line := range strings.Lines(out) {
		property, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		properties[property] = value
	}
	return properties, nil
}

// writeUnit writes the unit's files if they have changed. was holds the unit's properties.
func (s systemd) writeUnit(name string, p unitSpec, was map[string]string) (changed bool, err error) {
	own := s.root + unitDir + "/" + name
	dropIn, environment := own+".d/50-muster.conf", own+".d/50-muster.env"
	write := func(path, text string, mode os.FileMode) {
		var wrote bool
		if err == nil {
			wrote, err = durable.WriteIfChanged(path, []byte(text), mode)
			changed = changed || wrote
		}
	}
	if from := was["FragmentPath"]; was["LoadState"] != "loaded" || from == own || from == "" {
		write(own, fmt.Sprintf(systemdUnit, p.role), 0o644)
	}
	if len(p.env) > 0 {
		// Environment= of a unit is shown to every user over D-Bus, a file is not.
		write(environment, environmentFile(p.env), 0o600)
	} else if left := os.Remove(environment); err == nil && !errors.Is(left, fs.ErrNotExist) {
		err = left
	}
	write(dropIn, dropInText(p, environment), 0o644)
	return changed, err
}

func dropInText(p unitSpec, environment string) string {
	var b strings.Builder
	b.WriteString("# Written by muster at every start.\n[Service]\n")
	// The image's unit may read an environment file that sets reserved variables.
	fmt.Fprintf(&b, "UnsetEnvironment=%s\n", strings.Join(slices.Sorted(maps.Keys(flags.ReservedEnv)), " "))
	if len(p.env) > 0 {
		fmt.Fprintf(&b, "EnvironmentFile=%s\n", environment)
	}
	if p.skipIfExists != "" {
		// Use ExecCondition: since version 254, systemd ignores a unit's Condition settings on automatic restarts.
		fmt.Fprintf(&b, "ExecCondition=/bin/sh -c %s %s\n", quoteUnit(`[ ! -e "$0" ]`), quoteUnit(p.skipIfExists))
	}
	if paths := p.requireOneOf; paths[0] != "" {
		fmt.Fprintf(&b, "ExecCondition=/bin/sh -c %s %s %s\n",
			quoteUnit(`[ -s "$0" ] || [ -s "$1" ]`), quoteUnit(paths[0]), quoteUnit(paths[1]))
	}
	if p.removeBeforeStart != "" {
		fmt.Fprintf(&b, "ExecStartPre=/bin/rm -f %s\n", quoteUnit(p.removeBeforeStart))
	}
	b.WriteString("ExecStart=\n")
	fmt.Fprintf(&b, "ExecStart=%s %s", quoteUnit(p.binary), p.role)
	for _, a := range p.args {
		b.WriteString(" " + quoteUnit(a))
	}
	b.WriteString("\n")
	return b.String()
}

func environmentFile(env map[string]string) string {
	var b strings.Builder
	for _, name := range sortedKeys(env) {
		fmt.Fprintf(&b, "%s=%s\n", name, quoteEnvironment(env[name]))
	}
	return b.String()
}

// isRunning reports whether a K3s process is running in the role.
func (s systemd) isRunning(ctx context.Context, role Role) (bool, error) {
	pid, _, err := s.status(ctx, role)
	return pid != 0, err
}

// status returns K3s's process ID, or 0 if it is not running, and how often systemd has restarted it since it was last
// started explicitly. ActiveState would not do, because it is "activating" both before and after the process starts.
func (s systemd) status(ctx context.Context, role Role) (pid, restarts int, err error) {
	is, err := s.show(ctx, unitName(role))
	if err != nil {
		return 0, 0, fmt.Errorf("watch K3s: %w", err)
	}
	restarts, _ = strconv.Atoi(is["NRestarts"]) // missing before systemd 235
	pid, _ = strconv.Atoi(is["MainPID"])        // missing if there is no such unit
	return pid, restarts, nil
}

// exitReason returns the last exit reason that K3s logged, or "" if it is unknown.
func (s systemd) exitReason(ctx context.Context, role Role) string {
	log, err := s.journal(ctx, unitName(role))
	if err != nil {
		return ""
	}
	return redactedExitReason(log)
}

// stop stops K3s in the role, cancels pending restarts and waits for it to exit. If the unit is inactive, it costs one
// systemctl query.
func (s systemd) stop(ctx context.Context, role Role) error {
	name := unitName(role)
	was, err := s.show(ctx, name)
	if err != nil {
		return fmt.Errorf("stop K3s: %w", err)
	}
	switch was["ActiveState"] {
	case "inactive", "failed":
		return nil
	}
	if _, err := s.systemctl(ctx, "stop", name); err != nil {
		return fmt.Errorf("stop K3s: %w", err)
	}
	return nil
}

// removeUnits removes the units that start wrote. K3s must be stopped.
func (s systemd) removeUnits(ctx context.Context) error {
	removed := false
	for _, role := range []Role{Server, Agent} {
		own := s.root + unitDir + "/" + unitName(role)
		for _, path := range []string{own + ".d/50-muster.conf", own + ".d/50-muster.env", own + ".d", own} {
			err := os.Remove(path)
			if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTEMPTY) { // the user has another drop-in
				return err
			}
			removed = removed || err == nil
		}
	}
	if !removed {
		return nil
	}
	_, err := s.systemctl(ctx, "daemon-reload")
	for _, role := range []Role{Server, Agent} {
		// A unit that timed out while stopping would be listed as failed until the next reboot. The call fails if there
		// is none.
		_, _ = s.systemctl(ctx, "reset-failed", unitName(role))
	}
	return err
}

// quoteUnit quotes a word for a unit file (systemd.syntax(7), systemd.service(5)). systemd expands "%" and "$" even
// inside quotes.
func quoteUnit(word string) string {
	r := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%", "$", "$$")
	return `"` + r.Replace(word) + `"`
}

// quoteEnvironment quotes a value for an environment file (systemd.exec(5)). Inside double quotes, a backslash escapes
// only these characters.
func quoteEnvironment(value string) string {
	r := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "`", "\\`", "$", `\$`)
	return `"` + r.Replace(value) + `"`
}
