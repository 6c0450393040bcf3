package soak

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
)

// agentProgram is the name that [programName] gives to Muster's agent.
const agentProgram = "muster-agent"

// program is the processes of one name on one machine, including those in pods.
type program struct {
	machine, name string
	dirs          []string // in the machine's own /proc, which shows no process of the host
}

// programs returns the long-running programs of all machines, except the lab's stand-ins for systemd.
func (s *soak) programs(ctx context.Context) ([]program, error) {
	rows, err := s.Status(ctx)
	if err != nil {
		return nil, err
	}
	dirs := map[string][]string{}
	for _, row := range rows {
		dirs[row.Name], _ = filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/[0-9]*", row.PID)) // the pattern is valid
	}
	if err := process.Sleep(ctx, time.Second); err != nil { // short commands exit meanwhile
		return nil, err
	}
	var all []program
	for _, row := range rows {
		byName := map[string][]string{}
		for _, dir := range dirs[row.Name] {
			line, _ := os.ReadFile(dir + "/cmdline") // empty if it has exited
			isSystemd := filepath.Base(dir) == "1" || bytes.Contains(line, []byte("/systemctl\x00"))
			if len(line) > 0 && !isSystemd {
				name := programName(string(line))
				byName[name] = append(byName[name], dir)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(byName)) {
			all = append(all, program{row.Name, name, byName[name]})
		}
	}
	return all, nil
}

var (
	subcommandRE = regexp.MustCompile(`^[a-z][a-z-]*$`)
	// postgresTitleRE matches the cluster's name and the process's job. Addresses and positions in the log follow those.
	postgresTitleRE = regexp.MustCompile(`^postgres: \S+: (\w+)`)
)

// programName returns the executable of a /proc/PID/cmdline, with its subcommand if it has one.
func programName(cmdline string) string {
	if title := postgresTitleRE.FindStringSubmatch(cmdline); title != nil {
		return "postgres-" + title[1]
	}
	args := slices.DeleteFunc(strings.Split(cmdline, "\x00"), func(arg string) bool { return arg == process.InternalCommand })
	if len(args) > 1 && subcommandRE.MatchString(args[1]) {
		return filepath.Base(args[0]) + "-" + args[1]
	}
	return filepath.Base(args[0])
}

// isTill reports whether the program takes the sales, in the shop's bundle or in e2e/fixtures/minishop.
func (p program) isTill() bool { return p.name == "till" || p.name == "till-front" }

// isApplication reports whether the program is a till or stores its sales.
func (p program) isApplication() bool {
	return p.isTill() || p.name == "postgres" || p.name == "till-store"
}

// send signals the program's processes that still exist.
func (p program) send(sig unix.Signal) error {
	for _, dir := range p.dirs {
		handle, err := os.Open(dir)
		if err == nil {
			err = errors.Join(unix.PidfdSendSignal(int(handle.Fd()), sig, nil, 0), handle.Close())
		}
		hasExited := errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH)
		if err != nil && !hasExited {
			return fmt.Errorf("signal %s: %w", p.name, err)
		}
	}
	return nil
}

func (s *soak) stopProcess(ctx context.Context) (faults []fault, err error) {
	programs, err := s.programs(ctx)
	for _, p := range programs {
		f := fault{target: p.machine + "/" + p.name, inject: func(_ context.Context, lift *undoStack) error {
			lift.push(func(context.Context) error { return p.send(unix.SIGCONT) })
			return p.send(unix.SIGSTOP)
		}}
		if p.name == agentProgram {
			f.blocks = []string{p.machine} // the lab does not run the timer of rescue mode
		}
		faults = append(faults, f)
	}
	return faults, err
}

// killProcess leaves the restart to whatever supervises the process. Nothing does so for the agent: see killAgent.
func (s *soak) killProcess(ctx context.Context) (faults []fault, err error) {
	programs, err := s.programs(ctx)
	for _, p := range programs {
		if p.name != agentProgram {
			kill := func(context.Context, *undoStack) error { return p.send(unix.SIGKILL) }
			faults = append(faults, fault{target: p.machine + "/" + p.name, inject: kill})
		}
	}
	return faults, err
}

func (s *soak) killAgent(context.Context) ([]fault, error) {
	return s.onEachMachine(turnsOff, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.startAll)
		return s.KillAgent(ctx, machine, unix.SIGKILL)
	}), nil
}
