// Command realk3s runs the tests of Muster's assumptions about K3s and writes a Markdown report for a bug tracker. It
// implements `make e2e-k3s`, runs in the repository's root, and needs MUSTER_BIN and K3S_BIN. See
// docs/explanation/k3s.md.
//
// It continues after a failure, and exits with code 1 unless every selected test has passed. The report is in
// build/e2e-k3s.md, and the tests' full output in build/e2e-k3s.log.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	reportFile = "build/e2e-k3s.md"
	logFile    = "build/e2e-k3s.log"

	testTimeout = time.Hour
	// teardownTimeout is how long an interrupted command may take to exit.
	teardownTimeout = time.Minute
)

func main() {
	pattern := flag.String("run", "", "run only the top-level tests that match this regular expression")
	flag.Parse()
	if err := run(*pattern); err != nil {
		fmt.Fprintln(os.Stderr, "e2e-k3s:", err)
		os.Exit(1)
	}
}

func run(pattern string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	selected, err := regexp.Compile(pattern)
	if err != nil {
		return fmt.Errorf("parse RUN: %w", err)
	}
	tests := slices.DeleteFunc(slices.Clone(plan), func(t test) bool { return !selected.MatchString(t.name) })
	if len(tests) == 0 {
		return fmt.Errorf("no test matches RUN=%s", pattern)
	}
	env, err := describeEnvironment(os.Getenv("MUSTER_BIN"), os.Getenv("K3S_BIN"))
	if err != nil {
		return err
	}
	env.selection = pattern
	fmt.Println(env.markdown())
	if err := os.MkdirAll("build", 0o755); err != nil {
		return err
	}
	log, err := os.Create(logFile)
	if err != nil {
		return err
	}
	defer log.Close()

	r := runner{env: env, timeout: testTimeout, reportFile: reportFile, log: log, progress: os.Stdout}
	results, err := r.runAll(ctx, tests)
	if err != nil {
		return err
	}
	fmt.Printf("\n%s\nAttach %s to an issue. The full output is in %s.\n", resultTable(results), reportFile, logFile)
	if slices.ContainsFunc(results, func(r result) bool { return r.outcome == failed || r.outcome == notRun }) {
		return errors.New("some checks failed or did not run")
	}
	return nil
}

// runner runs tests one at a time, each in its own process. A panic or a timeout then fails only one test, and a real
// K3s, which needs far more memory than the fake, has the host to itself.
type runner struct {
	env           environment
	timeout       time.Duration // of each test
	reportFile    string
	log, progress io.Writer
}

// runAll runs the tests until ctx is done. It writes the report before each test too, so that there is one even if this
// process is killed.
func (r runner) runAll(ctx context.Context, tests []test) ([]result, error) {
	var all []result
	for _, t := range tests {
		all = append(all, result{name: t.name, outcome: notRun})
	}
	next := 0 // the index in all of the next test
	for i, t := range tests {
		if ctx.Err() != nil {
			break
		}
		all[next] = result{name: t.name, outcome: failed, failure: "did not finish: still running, or killed"}
		if err := r.writeReport(all); err != nil {
			return nil, err
		}
		fmt.Fprintf(r.progress, "RUN %s (%d of %d)\n", t.name, i+1, len(tests))
		results := r.run(ctx, t)
		all, next = slices.Replace(all, next, next+1, results...), next+len(results)
	}
	return all, r.writeReport(all)
}

func (r runner) writeReport(results []result) error {
	report := r.env.markdown() + "\n" + resultTable(results) + failureDetails(results)
	return os.WriteFile(r.reportFile, []byte(report), 0o644)
}

// run returns a result for the test and for each of its subtests.
func (r runner) run(ctx context.Context, t test) []result {
	if t.name == demo {
		return []result{r.runDemo(ctx)}
	}
	variables, err := t.variables(ctx, r.env)
	if err != nil {
		return []result{{name: t.name, outcome: failed, failure: "did not run: " + err.Error()}}
	}
	cmd := command(ctx, variables,
		"go", "test", "-json", "-count=1", "-vet=off", "-timeout="+r.timeout.String(), "-run=^"+t.name+"$", t.pkg)
	events, pipe := io.Pipe()
	cmd.Stdout, cmd.Stderr = pipe, pipe
	exit := make(chan error, 1)
	go func() {
		exit <- cmd.Run()
		pipe.Close()
	}()
	c := newCollector(t.name)
	c.read(events, r.log, r.progress)
	if ctx.Err() != nil {
		c.crash = "the run was interrupted"
	}
	return c.finish(<-exit)
}

// variables returns additional environment variables for the test. With a real K3s, the upgrade test needs two
// releases. Unless K3S_NEXT_BIN is set, it upgrades from olderRelease to the release under test.
func (t test) variables(ctx context.Context, env environment) ([]string, error) {
	if t.name != upgradeTest || env.isFake() || os.Getenv("K3S_NEXT_BIN") != "" {
		return nil, nil
	}
	download := command(ctx, []string{"K3S_VERSION=" + olderRelease}, "hack/download-k3s")
	download.Stderr = os.Stderr
	older, err := download.Output()
	if err != nil {
		return nil, fmt.Errorf("download K3s %s to upgrade from: %w", olderRelease, err)
	}
	return []string{"K3S_BIN=" + strings.TrimSpace(string(older)), "K3S_NEXT_BIN=" + os.Getenv("K3S_BIN")}, nil
}

func (r runner) runDemo(ctx context.Context) result {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	var out strings.Builder
	cmd := command(ctx, []string{"DEMO_EXIT=1"}, "hack/demo")
	cmd.Stdout = io.MultiWriter(r.log, &out)
	cmd.Stderr = cmd.Stdout
	start := time.Now()
	res := result{name: demo, outcome: passed}
	if err := cmd.Run(); err != nil {
		res.outcome, res.failure, res.output = failed, fmt.Sprintf("%v: %s", err, tail(out.String(), 1)), out.String()
	}
	res.duration = time.Since(start)
	fmt.Fprintln(r.progress, res)
	return res
}

// command returns a command with additional environment variables. When ctx is done, it is interrupted together with
// its children, because `go test` does not pass a signal on. The demo and the scenarios then take down their labs.
func command(ctx context.Context, variables []string, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(os.Environ(), variables...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = teardownTimeout
	return cmd
}

// output runs a command and returns its trimmed output.
func output(name string, args ...string) (string, error) {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out)), nil
}
