// Command k3sreport runs every test that depends on K3s and prints a Markdown report for a bug tracker. It implements
// `make e2e-k3s`, runs in the repository's root, and needs MUSTER_BIN and K3S_BIN. See docs/explanation/k3s.md.
//
// It continues after a failure. A selected test that does not finish is reported as failed, and any failure gives exit
// code 1. The report is also written to build/e2e-k3s.md, and the tests' full output to build/e2e-k3s.log.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	reportFile = "build/e2e-k3s.md"
	logFile    = "build/e2e-k3s.log"

	scenarios = "./e2e/scenario"
	// demo is the name under which e2e/demo is selected and reported.
	demo = "Demo"

	upgradeTest = "TestLongRollout_AirGappedK3sUpgradeKeepsClusterDNS"
	// olderRelease is the release that upgradeTest upgrades from when it runs on a real K3s. Its CoreDNS version
	// differs from that of later releases.
	olderRelease = "v1.36.1+k3s1"
)

// A batch is a set of top-level tests that share a process. A panic or a timeout fails only the rest of its batch.
type batch struct {
	pkg     string
	timeout time.Duration
	tests   []string
}

var conformance = batch{scenarios, time.Hour, []string{"TestK3sConformance_CommandLine", "TestLongK3sConformance_Cluster"}}

// longScenarios are the long tests whose outcome depends on K3s's behaviour.
var longScenarios = []batch{
	{scenarios, time.Hour, []string{"TestLongK3sDownload_VerifiesChecksum"}},
	{"./e2e/systemd", time.Hour, []string{"TestLongJoin_DownloadsK3s"}},
	{scenarios, time.Hour, []string{"TestLongMasters_ScaleFromOneToThreeAndBack"}},
	{scenarios, time.Hour, []string{"TestLongTwoMasters_SurviveLossOfEither"}},
	{scenarios, time.Hour, []string{"TestLongSiteMerge_JoinedSwitchesBecomeOneSite"}},
	{scenarios, time.Hour, []string{upgradeTest}},
	{scenarios, time.Hour, []string{"TestLongAddons_ServeBundleOnNewSite"}},
}

func main() {
	pattern := flag.String("run", "", "run only the top-level tests that match this regular expression")
	flag.Parse()
	if err := run(*pattern); err != nil {
		fmt.Fprintln(os.Stderr, "e2e-k3s:", err)
		os.Exit(1)
	}
}

func run(pattern string) error {
	selected, err := regexp.Compile(pattern)
	if err != nil {
		return fmt.Errorf("parse RUN: %w", err)
	}
	env, err := describeEnvironment(os.Getenv("MUSTER_BIN"), os.Getenv("K3S_BIN"))
	if err != nil {
		return err
	}
	env.selection = pattern
	fmt.Println(env.markdown())
	ordinary, err := ordinaryScenarios()
	if err != nil {
		return err
	}
	batches := selectTests(append([]batch{conformance, ordinary}, longScenarios...), selected)
	if len(batches) == 0 && !selected.MatchString(demo) {
		return fmt.Errorf("no test matches RUN=%s", pattern)
	}
	if err := os.MkdirAll("build", 0o755); err != nil {
		return err
	}
	log, err := os.Create(logFile)
	if err != nil {
		return err
	}
	defer log.Close()

	var results []result
	if selected.MatchString(demo) {
		results = append(results, runDemo(log))
	}
	for i, b := range batches {
		fmt.Printf("Part %d of %d: %d test(s) in %s\n", i+1, len(batches), len(b.tests), b.pkg)
		variables, err := b.variables(env)
		if err != nil {
			results = append(results, result{name: b.tests[0], outcome: failed, failure: "did not run: " + err.Error()})
			continue
		}
		results = append(results, b.run(variables, log, os.Stdout)...)
	}

	report := env.markdown() + "\n" + resultTable(results)
	fmt.Printf("\n%s\nThis report is in %s. The full output is in %s.\n", report, reportFile, logFile)
	if err := os.WriteFile(reportFile, []byte(report), 0o644); err != nil {
		return err
	}
	if slices.ContainsFunc(results, func(r result) bool { return r.outcome == failed }) {
		return errors.New("some checks failed")
	}
	return nil
}

// ordinaryScenarios returns the scenarios of `make test` that are not part of the conformance suite.
func ordinaryScenarios() (batch, error) {
	names, err := output("go", "test", "-vet=off", "-list", "^Test", scenarios)
	if err != nil {
		return batch{}, err
	}
	b := batch{pkg: scenarios, timeout: 2 * time.Hour}
	for _, name := range strings.Split(names, "\n") {
		isOrdinary := strings.HasPrefix(name, "Test") && !strings.HasPrefix(name, "TestLong")
		if isOrdinary && !slices.Contains(conformance.tests, name) {
			b.tests = append(b.tests, name)
		}
	}
	return b, nil
}

// selectTests returns the batches that have matching tests, reduced to those tests.
func selectTests(all []batch, selected *regexp.Regexp) (batches []batch) {
	for _, b := range all {
		b.tests = slices.DeleteFunc(slices.Clone(b.tests), func(name string) bool { return !selected.MatchString(name) })
		if len(b.tests) > 0 {
			batches = append(batches, b)
		}
	}
	return batches
}

// variables returns additional environment variables for the batch. With a real K3s, the upgrade test needs two
// releases. Unless K3S_NEXT_BIN is set, it upgrades from olderRelease to the release under test.
func (b batch) variables(env environment) ([]string, error) {
	if !slices.Contains(b.tests, upgradeTest) || env.isFake() || os.Getenv("K3S_NEXT_BIN") != "" {
		return nil, nil
	}
	download := exec.Command("e2e/download-k3s")
	download.Env, download.Stderr = append(os.Environ(), "K3S_VERSION="+olderRelease), os.Stderr
	older, err := download.Output()
	if err != nil {
		return nil, fmt.Errorf("download K3s %s to upgrade from: %w", olderRelease, err)
	}
	return []string{"K3S_BIN=" + strings.TrimSpace(string(older)), "K3S_NEXT_BIN=" + os.Getenv("K3S_BIN")}, nil
}

// run returns a result for each of the batch's tests and their subtests.
func (b batch) run(variables []string, log, progress io.Writer) []result {
	cmd := exec.Command("go", "test", "-json", "-count=1", "-vet=off", "-parallel=2", "-timeout="+b.timeout.String(),
		"-run=^("+strings.Join(b.tests, "|")+")$", b.pkg)
	cmd.Env = append(os.Environ(), variables...)
	events, pipe := io.Pipe()
	cmd.Stdout, cmd.Stderr = pipe, pipe
	exit := make(chan error, 1)
	go func() {
		exit <- cmd.Run()
		pipe.Close()
	}()
	c := newCollector(b.tests)
	c.read(events, log, progress)
	return c.finish(<-exit)
}

func runDemo(log io.Writer) result {
	fmt.Println("RUN", demo)
	var out strings.Builder
	cmd := exec.Command("e2e/demo")
	cmd.Env = append(os.Environ(), "DEMO_EXIT=1")
	cmd.Stdout = io.MultiWriter(log, &out)
	cmd.Stderr = cmd.Stdout
	start := time.Now()
	r := result{name: demo, outcome: passed}
	if err := cmd.Run(); err != nil {
		lines := strings.Split(strings.TrimSpace(out.String()), "\n")
		r.outcome, r.failure = failed, fmt.Sprintf("%v: %s", err, lines[len(lines)-1])
		// A failed demo leaves its site running, which would slow down every test that follows.
		if _, err := output(os.Getenv("MUSTER_BIN"), "lab", "down"); err != nil {
			fmt.Fprintln(log, err)
		}
	}
	r.duration = time.Since(start)
	fmt.Println(r)
	return r
}

// output runs a command and returns its trimmed output.
func output(name string, args ...string) (string, error) {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out)), nil
}
