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
	"github.com/muster-edge/muster/node/k3s/flags"
)

// unitSpec is K3s as systemd keeps it running.
type unitSpec struct {
	role   Role
	binary string
	args   []string
	env    map[string]string
	// removeBeforeStart is a file that K3s must not find when it starts, whoever starts it;
	// empty: there is none.
	removeBeforeStart string
	// skipIfExists is a file with which K3s must not be started again; empty: there is none.
	skipIfExists string
}

// systemd runs K3s as its own units, k3s.service and k3s-agent.service. Where
// the image brings them only a drop-in is written; both lie under unitDir, so that
// the next boot starts from what the site then says.
type systemd struct {
	root string // of the machine; empty outside of tests
	// systemctl runs systemctl(1) and returns what it prints.
	systemctl func(ctx context.Context, args ...string) (string, error)
	// journal returns the end of a unit's log.
	journal func(ctx context.Context, unit string) (string, error)
}

const unitDir = "/run/systemd/system"

func readJournal(ctx context.Context, unit string) (string, error) {
	return process.Output(ctx, "journalctl", "--unit="+unit, "--lines=2000", "--output=cat", "--no-pager", "--quiet")
}

// unitName is the unit's name, K3s's own.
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

// start makes p run; a K3s that runs already in the same role stays. It costs a look when nothing is to be done.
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
	// An earlier agent may have ended between writing and reloading.
	if changed || was["NeedDaemonReload"] == "yes" || was["LoadState"] != "loaded" {
		if _, err := s.systemctl(ctx, "daemon-reload"); err != nil {
			return fmt.Errorf("start K3s: %w", err)
		}
	}
	switch was["ActiveState"] {
	case "active", "reloading", "activating":
		return nil // also between two attempts, which systemd paces
	}
	// K3s notifies only when it serves, which takes as long as it takes: the
	// job's end is not waited for, State tells what became of it.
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

// writeUnit writes what is not on disk yet. was are the unit's properties.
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
	// The image's unit may read a file that says what the site decides.
	fmt.Fprintf(&b, "UnsetEnvironment=%s\n", strings.Join(slices.Sorted(maps.Keys(flags.ReservedEnv)), " "))
	if len(p.env) > 0 {
		fmt.Fprintf(&b, "EnvironmentFile=%s\n", environment)
	}
	if p.skipIfExists != "" {
		// A condition of the unit is not looked at when systemd restarts it by itself (since 254).
		fmt.Fprintf(&b, "ExecCondition=/bin/sh -c %s %s\n", quoteUnit(`[ ! -e "$0" ]`), quoteUnit(p.skipIfExists))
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

// isRunning tells whether a K3s process lives in the role.
func (s systemd) isRunning(ctx context.Context, role Role) (bool, error) {
	is, _, err := s.status(ctx, role)
	return is, err
}

// status is running, and how often systemd has started K3s again since somebody did.
func (s systemd) status(ctx context.Context, role Role) (running bool, restarts int, err error) {
	is, err := s.show(ctx, unitName(role))
	if err != nil {
		return false, 0, fmt.Errorf("watch K3s: %w", err)
	}
	restarts, _ = strconv.Atoi(is["NRestarts"]) // systemd before 235 does not count
	// The state says activating between two attempts too.
	return is["MainPID"] != "" && is["MainPID"] != "0", restarts, nil
}

// exitReason are those with which K3s last said why it ends, "" where nobody knows.
func (s systemd) exitReason(ctx context.Context, role Role) string {
	log, err := s.journal(ctx, unitName(role))
	if err != nil {
		return ""
	}
	return redactedExitReason(log)
}

// stop ends K3s in the role, keeps it from coming back, and returns when it is
// gone. It costs a look when there is none.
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

// removeUnits removes the units that start wrote. K3s has to be stopped.
func (s systemd) removeUnits(ctx context.Context) error {
	removed := false
	for _, role := range []Role{Server, Agent} {
		own := s.root + unitDir + "/" + unitName(role)
		for _, path := range []string{own + ".d/50-muster.conf", own + ".d/50-muster.env", own + ".d", own} {
			err := os.Remove(path)
			if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTEMPTY) { // a person's own drop-in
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
		// One that did not end in time would be listed as failed until the machine restarts. Systemd refuses where none did.
		_, _ = s.systemctl(ctx, "reset-failed", unitName(role))
	}
	return err
}

// quoteUnit makes one word of a unit file (systemd.syntax(7), systemd.service(5)):
// "%" and "$" are expanded even between quotes.
func quoteUnit(word string) string {
	r := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%", "$", "$$")
	return `"` + r.Replace(word) + `"`
}

// quoteEnvironment makes one value of an environment file (systemd.exec(5)),
// where a backslash between double quotes takes the meaning of these alone.
func quoteEnvironment(value string) string {
	r := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "`", "\\`", "$", `\$`)
	return `"` + r.Replace(value) + `"`
}
