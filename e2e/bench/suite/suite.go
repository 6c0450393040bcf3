// Package suite runs the benchmark's measurements and writes the results.
package suite

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/e2e/bench/idle"
	"github.com/muster-edge/muster/e2e/bench/lan"
	"github.com/muster-edge/muster/e2e/bench/peer"
	"github.com/muster-edge/muster/e2e/bench/report"
	"github.com/muster-edge/muster/e2e/bench/throughput"
)

// Config configures a benchmark run.
type Config struct {
	Muster   string // path of the muster binary
	PeersDir string // directory of the peers' modules
	Cache    string // where built peers are kept
	Out      string // document that the tables are written into
	Commit   string // of the repository, for the record; empty if unknown
	Repeat   string // command that repeats the run, for the record

	Measurements []string // subset of Measurements
	PeerNames    []string // subset of PeerNames
	Nodes        []int    // sizes of Muster's sites, for convergence
	EdgeVPNNodes []int    // sizes of EdgeVPN's sites, for convergence
	IdleNodes    int      // size of the idle site
	Idle         idle.Options
	Throughput   throughput.Options

	Output io.Writer // tables and targets
	Log    io.Writer // progress
}

// Measurements lists the available measurements in the order in which they run.
var Measurements = []string{"throughput", "convergence", "idle"}

// PeerNames are the names of the peers, in the order in which they are measured. Muster runs right after
// wireguard-go, whose results are the closest to its own, so that both see a similar background load.
var PeerNames = []string{"veth", "edgevpn", "nebula", "wireguard-go", "muster"}

// ErrIncomplete indicates that a measurement failed.
var ErrIncomplete = errors.New("some measurements failed")

// Run measures and writes the tables to Output and the document, followed by a summary of missed targets. If a
// measurement fails, it writes the rest and returns ErrIncomplete. If ctx is cancelled, it writes nothing and returns
// the cause.
func Run(ctx context.Context, config Config) (err error) {
	s := &session{Config: config, machine: report.DescribeMachine()}
	if err := s.open(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()

	var sections []section
	if s.hasMeasurement("throughput") {
		sections = append(sections, s.measureThroughput(ctx))
	}
	if s.hasMeasurement("convergence") {
		sections = append(sections, s.measureConvergence(ctx))
	}
	if s.hasMeasurement("idle") {
		sections = append(sections, s.measureIdle(ctx))
	}
	if ctx.Err() != nil {
		return fmt.Errorf("benchmark cancelled: %w", context.Cause(ctx))
	}
	return s.publish(sections)
}

// session is one run.
type session struct {
	Config
	machine  string
	versions map[string]string
	binaries peer.Binaries
	workDir  string // its name holds the PID, for sweep
	failures []error
}

func (s *session) open(ctx context.Context) (err error) {
	if err := errors.Join(lan.Sweep(), s.sweep()); err != nil {
		return err
	}
	if s.versions, err = peer.Versions(s.PeersDir); err != nil {
		return err
	}
	if s.binaries, err = peer.Build(ctx, s.PeersDir, s.Cache, s.progress); err != nil {
		return err
	}
	if s.workDir, err = os.MkdirTemp("", lan.Name("")); err != nil {
		return fmt.Errorf("create the work directory: %w", err)
	}
	return nil
}

// close removes the run's directory, unless it holds a lab that could not be torn down.
func (s *session) close() error {
	if _, err := os.Stat(filepath.Join(s.workDir, "muster", "lab")); err == nil {
		return fmt.Errorf("a lab remains in %s; the next run will remove it", s.workDir)
	}
	return os.RemoveAll(s.workDir)
}

// sweep removes the labs and directories of killed drivers.
func (s *session) sweep() error {
	entries, err := os.ReadDir(os.TempDir())
	if err != nil {
		return fmt.Errorf("sweep leftovers of killed runs: %w", err)
	}
	var failures []error
	for _, entry := range entries {
		owner, ok := lan.Owner(entry.Name())
		if !ok || !entry.IsDir() || lan.IsAlive(owner) {
			continue
		}
		work := filepath.Join(os.TempDir(), entry.Name())
		if err := peer.Down(s.Muster, filepath.Join(work, "muster")); err != nil {
			failures = append(failures, err)
			continue
		}
		failures = append(failures, os.RemoveAll(work))
	}
	return errors.Join(failures...)
}

func (s *session) hasMeasurement(name string) bool { return slices.Contains(s.Measurements, name) }

func (s *session) hasPeer(name string) bool { return slices.Contains(s.PeerNames, name) }

func (s *session) progress(format string, args ...any) {
	fmt.Fprintf(s.Log, "bench: %s %s\n", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// recordFailure records why something could not be measured.
func (s *session) recordFailure(err error) {
	s.progress("NOT MEASURED: %v", err)
	s.failures = append(s.failures, err)
}

// newPeer returns an unstarted peer. dhcp makes EdgeVPN's nodes negotiate their addresses.
func (s *session) newPeer(name string, dhcp bool) peer.Peer {
	dir := filepath.Join(s.workDir, name)
	switch name {
	case "veth":
		return peer.NewVeth(dir)
	case "wireguard-go":
		return peer.NewWireGuard(s.binaries.Path("wireguard"), dir)
	case "nebula":
		return peer.NewNebula(s.binaries.Path("nebula"), s.binaries.Path("nebula-cert"), dir)
	case "edgevpn":
		return peer.NewEdgeVPN(s.binaries.Path("edgevpn"), dir, dhcp)
	default:
		return peer.NewMuster(s.Muster, dir)
	}
}

func (s *session) version(name string) string {
	if name == "muster" {
		return s.Commit
	}
	return shortVersion(s.versions[strings.TrimSuffix(name, "-go")])
}

// shortVersion keeps the commit of a Go pseudo-version (v0.0.0-TIME-COMMIT) and leaves any other version as it is.
func shortVersion(version string) string {
	if parts := strings.Split(version, "-"); len(parts) == 3 {
		return parts[2]
	}
	return version
}
