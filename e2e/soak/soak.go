package soak

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/deploy/lab"
)

const (
	initialNodes = 5
	maxNodes     = 8
	masters      = 3
	// settleTimeout is how long the site may take to settle after an action, and kubernetesSettleTimeout the same with
	// Kubernetes. They are deadlines for a busy machine, not expected durations.
	settleTimeout           = 4 * time.Minute
	kubernetesSettleTimeout = 12 * time.Minute
	commandTimeout          = 2 * time.Minute
)

// soak is one run.
type soak struct {
	*lab.Lab
	out  io.Writer
	rand *rand.Rand

	actions    int
	violations int
	leaks      int
	wiped      int
	token      string // the site's current token
	k3s        string // the binary that the nodes run; "": no Kubernetes

	history      history
	initialUsage map[string]usage // by node, when the site first settled
	// lastThirdUsage is the resource usage at the start of the last third of the run, or nil until then. No agent
	// restarts after that point, so that leaks accumulate.
	lastThirdUsage map[string]usage
}

// Main runs a soak and returns the exit code: 0 if nothing was violated and nothing leaks.
func Main(args []string, out io.Writer) int {
	flags := flag.NewFlagSet("soak", flag.ContinueOnError)
	flags.SetOutput(out)
	duration := flags.Duration("d", 10*time.Minute, "duration of the run")
	seed := flags.Uint64("seed", 1, "random seed for the actions, their targets and their timing")
	binary := flags.String("muster", filepath.Join("bin", "muster"), "path of the muster binary")
	k3s := flags.String("k3s", "", "path of the k3s binary (default: no Kubernetes)")
	dir := flags.String("dir", "", "directory of the lab (default: a temporary one)")
	if err := flags.Parse(args); err != nil {
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	s := &soak{out: out, rand: rand.New(rand.NewPCG(*seed, 0x736f616b)), history: newHistory(), k3s: *k3s}
	fmt.Fprintf(out, "soak: d=%s seed=%d\n", *duration, *seed)
	err := s.run(ctx, *duration, *binary, *dir)
	if err != nil {
		s.recordViolation("%v", err)
	}
	fmt.Fprintf(out, "soak: d=%s seed=%d actions=%d violations=%d leaks=%d\n", *duration, *seed, s.actions,
		s.violations, s.leaks)
	if s.violations+s.leaks > 0 {
		return 1
	}
	return 0
}

func (s *soak) logf(format string, args ...any) {
	fmt.Fprintf(s.out, "%s %s\n", time.Now().UTC().Format("15:04:05"), fmt.Sprintf(format, args...))
}

func (s *soak) recordViolation(format string, args ...any) {
	s.violations++
	s.logf("VIOLATION: "+format, args...)
}

func (s *soak) run(ctx context.Context, d time.Duration, binary, dir string) (err error) {
	if dir == "" {
		parent, err := os.MkdirTemp("", "muster-soak-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(parent) }() // empty once the lab is down; logs are copied elsewhere
		dir = filepath.Join(parent, "lab")
	}
	token, err := exec.CommandContext(ctx, binary, "token", "generate").Output()
	if err != nil {
		return fmt.Errorf("generate a token: %w", err)
	}
	s.token = strings.TrimSpace(string(token))
	s.Lab, err = lab.New(lab.Options{
		Dir: dir, Nodes: initialNodes, Config: s.config(), Binary: binary, K3s: s.k3s, Until: lab.MilestoneRoles,
		Timeout: settleTimeout,
		Env:     []string{"K3SLAB_HOLLOW=1"}, // pods would be most of the load
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			s.dumpDiagnostics()
		}
		down, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		err = errors.Join(err, s.Down(down))
	}()
	if err := s.Up(ctx); err != nil {
		return err
	}
	if err := s.waitSettled(ctx, "the site has formed"); err != nil {
		return err
	}
	if s.initialUsage, err = s.collectUsage(ctx); err != nil {
		return err
	}
	for end := time.Now().Add(d); time.Now().Before(end) && s.violations == 0; {
		if s.lastThirdUsage == nil && time.Until(end) < d/3 {
			if s.lastThirdUsage, err = s.collectUsage(ctx); err != nil {
				return err
			}
		}
		desc, err := s.runRandomAction(ctx)
		if err != nil {
			return err
		}
		if err := s.waitSettled(ctx, desc); err != nil {
			return err
		}
	}
	return s.checkLeaks(ctx)
}

// config returns a cloud-config for a site with three masters. Kubernetes is off by default, because the fake K3s would
// dominate the load.
func (s *soak) config() []byte {
	return fmt.Appendf(nil, `#cloud-config
p2p:
  network_token: %s
  disable_dht: true
  minimum_nodes: %d
  auto:
    ha:
      enable: true
      master_nodes: %d
k3s:
  enabled: %t
`, s.token, initialNodes, masters-1, s.k3s != "")
}

// waitSettled waits until the site has settled, and fails on a violation.
func (s *soak) waitSettled(ctx context.Context, desc string) error {
	start, timeout := time.Now(), settleTimeout
	if s.k3s != "" {
		timeout = kubernetesSettleTimeout
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("not settled after %s", timeout))
	defer cancel()
	for last := error(nil); ; {
		problem := s.check(ctx)
		if ctx.Err() != nil && last != nil {
			problem = last // the latest error is only the timeout
		}
		last = problem
		if problem == nil {
			s.logf("%s: settled after %s", desc, time.Since(start).Round(time.Second))
			return nil
		}
		var violation *invariantError
		if errors.As(problem, &violation) {
			return fmt.Errorf("after %s: %w", desc, violation)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s: %w: %w", desc, context.Cause(ctx), problem)
		case <-time.After(2 * time.Second):
		}
	}
}

// dumpDiagnostics logs every node's status and saves the agents' logs.
func (s *soak) dumpDiagnostics() {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if dir, err := os.MkdirTemp("", "muster-soak-logs-"); err == nil {
		names, _ := s.Nodes() // on error there is nothing to save
		for _, name := range names {
			var log bytes.Buffer
			_ = s.Logs(ctx, name, &log, false)                                    // best effort
			_ = os.WriteFile(filepath.Join(dir, name+".log"), log.Bytes(), 0o600) // best effort
		}
		s.logf("logs are in %s", dir)
	}
	rows, err := s.Status(ctx)
	if err != nil {
		s.logf("status: %v", err)
		return
	}
	for _, row := range rows {
		why, err := s.Why(ctx, row.Name)
		if err != nil {
			why = err.Error()
		}
		s.logf("%s %s %q %s ready=%v: %s", row.Name, row.Phase, row.Role, row.Address, row.Ready, strings.TrimSpace(why))
	}
}
