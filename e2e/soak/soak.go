package soak

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/muster-edge/muster/e2e/soak/judge"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
)

// These are deadlines for a busy machine, not expected durations.
const (
	setupTimeout   = 20 * time.Minute
	injectTimeout  = 30 * time.Minute // a new OS reboots every machine
	changeTimeout  = 10 * time.Minute
	commandTimeout = time.Minute
)

// soak is one run.
type soak struct {
	options
	*lab.Lab
	logger   *log.Logger
	dir      string
	teardown undoStack

	installed   []string // the machines
	identities  sync.Map // each machine's node ID
	virtualIP   netip.Addr
	lan         *http.Transport
	laptopNetNS string
	pairs       int
	goodPair    pair
	witness     string                   // the spec of the second witness, once it runs
	paymentKeys atomic.Pointer[[]string] // those that a till may have now

	certificate, certificateKey []byte // the till's, in PEM format

	journal journal
	logged  map[finding]bool
	faults  int
	leaks   int

	history      history
	initialUsage map[string]usage // by node, when the site first settled
	// lastThirdUsage is the resource usage at the start of the last third of the run, or nil until then. No random fault
	// restarts an agent after that point, so that leaks accumulate.
	lastThirdUsage map[string]usage
}

// Main runs a soak and returns the exit code: 0 if it ran to its end, nothing was violated and nothing leaks.
func Main(args []string, out io.Writer) int {
	opts, err := parseOptions(args, out)
	var turns *schedule
	if err == nil {
		turns, err = newSchedule(opts)
	}
	if err != nil {
		fmt.Fprintln(out, "soak:", err)
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	s := &soak{
		options: opts, logger: log.New(out, "", log.Ltime|log.LUTC), history: newHistory(),
		logged: map[finding]bool{},
	}
	fmt.Fprintf(out, "soak: machines=%d seed=%d muster=%s\n", s.size, s.seed, s.muster)
	err = s.run(ctx, turns)
	report := s.evaluate()
	hasFailed := err != nil || len(report.Violations) > 0 || s.leaks > 0
	if hasFailed {
		s.saveLogs()
	}
	err = errors.Join(err, s.teardown.run(ctx))
	fmt.Fprintf(out, "\n%ssoak: machines=%d seed=%d faults=%d violations=%d false-alerts=%d leaks=%d\n",
		report, s.size, s.seed, s.faults, len(report.Violations), len(report.FalseAlerts), s.leaks)
	if err != nil {
		fmt.Fprintln(out, "soak: FAILED:", err)
	}
	if hasFailed || err != nil {
		return 1
	}
	return 0
}

func (s *soak) logf(format string, args ...any) { s.logger.Printf(format, args...) }

func (s *soak) run(ctx context.Context, turns *schedule) error {
	dir, err := os.MkdirTemp("", "muster-soak-")
	if err != nil {
		return err
	}
	s.teardown.push(func(context.Context) error { return os.RemoveAll(dir) })
	s.dir = dir
	if err := s.openShop(ctx); err != nil {
		return err
	}
	stop := s.observe(ctx)
	defer stop()
	if err := s.waitSettled(ctx, time.Now()); err != nil {
		return err
	}
	if s.initialUsage, err = s.collectUsage(ctx); err != nil {
		return err
	}
	for start := time.Now(); s.progress(s.faults, time.Since(start)) < 1; {
		if s.lastThirdUsage == nil && s.progress(s.faults, time.Since(start)) >= 2.0/3 {
			if s.lastThirdUsage, err = s.collectUsage(ctx); err != nil {
				return err
			}
		}
		if err := s.playTurn(ctx, turns.next()); err != nil {
			return err
		}
	}
	if s.usesKubectl {
		return s.checkLeaks(ctx)
	}
	return errors.Join(s.checkBackups(), s.checkLeaks(ctx))
}

// playTurn injects and lifts one fault, and waits until the site has settled.
func (s *soak) playTurn(ctx context.Context, t turn) error {
	// A late alert about the previous fault must not count as a report of this one.
	if !s.journal.snapshot().IsSteady(time.Time{}) {
		if err := s.settleOrVisit(ctx); err != nil {
			return err
		}
	}
	faults, err := t.kind.list(s, ctx)
	if err != nil {
		return fmt.Errorf("list the targets of %s: %w", t.kind.name, err)
	}
	faults = slices.DeleteFunc(faults, func(f fault) bool { return s.usesKubectl && f.needsBundle })
	f, ok := t.choose(faults)
	isRandom := s.named == ""
	hidesLeaks := f.restartsAgent && s.lastThirdUsage != nil
	if isRandom && (!ok || hidesLeaks) {
		return nil
	}
	if !ok {
		return fmt.Errorf("%s has no target that matches %q; it has %q", t.kind.name, t.filter, targets(faults))
	}
	s.faults++
	title := strings.TrimSuffix(fmt.Sprintf("#%d %s=%s", s.faults, t.kind.name, f.target), "=")
	err = s.recordFault(judge.Fault{Name: title, Blocks: f.blocks, IsPlanned: t.kind.isPlanned}, func() error {
		return s.hold(ctx, f, t.patience)
	})
	if err == nil {
		err = s.settleOrVisit(ctx)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", title, err)
	}
	return nil
}

func targets(faults []fault) (names []string) {
	for _, f := range faults {
		names = append(names, f.target)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// recordFault tells the judge that the fault is present while hold runs.
func (s *soak) recordFault(f judge.Fault, hold func() error) error {
	s.logf("%s", f.Name)
	f.Injected = time.Now()
	s.journal.record(func(o *judge.Observations) { o.Faults = append(o.Faults, f) })
	if err := hold(); err != nil {
		return err
	}
	s.journal.record(func(o *judge.Observations) { o.Faults[len(o.Faults)-1].Lifted = time.Now() })
	s.logf("  lifted after %s", time.Since(f.Injected).Round(time.Second))
	return nil
}

// hold injects a fault, waits until it has shown what it can, and lifts it.
func (s *soak) hold(ctx context.Context, f fault, patience time.Duration) (err error) {
	var lift undoStack
	defer func() { err = errors.Join(err, lift.run(ctx)) }()
	injectCtx, cancel := context.WithTimeout(ctx, injectTimeout)
	defer cancel()
	if err := f.inject(injectCtx, &lift); err != nil {
		return err
	}
	for start := time.Now(); !canLift(s.evaluate(), time.Since(start), patience) || time.Since(start) < s.minHold; {
		if err := process.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

// settleOrVisit waits until the site has settled. Once the judge has found that it does not recover, the site gets
// what a visit would bring, a power cycle, so that the run can try the remaining faults.
func (s *soak) settleOrVisit(ctx context.Context) error {
	start := time.Now()
	err := s.waitSettled(ctx, start)
	wasJudged := slices.ContainsFunc(s.evaluate().Violations, func(v judge.Violation) bool {
		return (v.Rule == judge.NoRecovery || v.Rule == judge.Unreachable) && v.At.After(start)
	})
	if !errors.Is(err, errTimeout) || !wasJudged {
		return err
	}
	s.saveLogs() // the kubelet keeps only those of a container's last two runs
	visit := judge.Fault{Name: "power cycle by a visitor", Blocks: s.machines()}
	if err := s.recordFault(visit, func() error { return s.Restart(ctx) }); err != nil {
		return err
	}
	return s.waitSettled(ctx, time.Now())
}

// waitSettled waits until the site is healthy, sells, meets its invariants and answers the admin. It then audits the
// sales.
func (s *soak) waitSettled(ctx context.Context, start time.Time) error {
	err := poll(ctx, judge.RecoveryDeadline, func(ctx context.Context) error {
		s.evaluate()
		if !s.journal.snapshot().IsSteady(start) {
			return errors.New("the site is not healthy, or does not sell")
		}
		if err := s.check(ctx); err != nil {
			return err
		}
		return errors.Join(s.reachMachines(ctx), s.audit(ctx))
	})
	if err == nil {
		s.logf("  settled after %s", time.Since(start).Round(time.Second))
	}
	return err
}

var errTimeout = errors.New("timed out")

// poll repeats try until it succeeds or returns an *invariantError. After the timeout, it returns errTimeout.
func poll(ctx context.Context, timeout time.Duration, try step) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errTimeout)
	defer cancel()
	for last := error(nil); ; {
		err := try(ctx)
		if _, isViolation := errors.AsType[*invariantError](err); err == nil || isViolation {
			return err
		}
		if ctx.Err() == nil || last == nil { // otherwise the error is only the timeout
			last = err
		}
		if process.Sleep(ctx, 2*time.Second) != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), last)
		}
	}
}

// finding identifies a line that the soak logs once.
type finding struct {
	label string
	at    time.Time
}

// evaluate returns the judge's report so far, and logs what is new in it.
func (s *soak) evaluate() judge.Report {
	logOnce := func(f finding, detail any) {
		if !s.logged[f] {
			s.logged[f] = true
			s.logf("%s: %v", f.label, detail)
		}
	}
	report := judge.Evaluate(s.journal.snapshot())
	for _, outage := range report.Outages {
		logOnce(finding{"  sales fail", outage.From}, outage.LastErr)
		if outage.IsOver {
			logOnce(finding{"  sales go on", outage.From}, fmt.Sprintf("%d failed", outage.Failed))
		}
	}
	for _, v := range report.Violations {
		logOnce(finding{"VIOLATION", v.At}, v)
	}
	for _, v := range report.FalseAlerts {
		logOnce(finding{"FALSE ALERT", v.At}, v)
	}
	return report
}

// logStatus logs what each node and Kubernetes say about themselves.
func (s *soak) logStatus(ctx context.Context) {
	for _, machine := range s.machines() {
		why, err := s.Why(ctx, machine)
		if err != nil {
			why = err.Error()
		}
		s.logf("%s: %s", machine, why)
	}
	if pods, err := s.kubectl(ctx, "get", "pods", "--all-namespaces", "-o", "wide"); err == nil {
		s.logf("pods:\n%s", pods)
	}
}

// saveLogs logs the site's status, and copies the logs of the agents, K3s and the pods to a lasting directory.
func (s *soak) saveLogs() {
	if len(s.machines()) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	dir, err := os.MkdirTemp("", "muster-soak-logs-")
	if err != nil {
		s.logf("save the logs: %v", err)
		return
	}
	_ = os.CopyFS(dir, os.DirFS(filepath.Join(s.Dir(), "log"))) // best effort
	for _, machine := range s.machines() {
		source := filepath.Join(s.NodeDir(machine), "var-log")
		_ = process.Run(ctx, "cp", "-r", source, filepath.Join(dir, machine+"-var-log")) // best effort
	}
	s.logStatus(ctx)
	s.logf("logs are in %s", dir)
}
