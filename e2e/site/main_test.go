package site

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/muster-edge/muster/e2e/internal/dos"
)

// binaries are the binaries under test.
var binaries struct {
	muster string
	k3s    string
	isFake bool // k3s is the fake K3s
}

// sharedDir holds files that outlive a test, or that its nodes must see.
var sharedDir string

func TestMain(m *testing.M) {
	if plan := os.Getenv(dos.PlanEnv); plan != "" { // in a node: see dos_test.go
		os.Exit(dos.Main(plan))
	}
	if err := findBinaries(); err != nil {
		fmt.Fprintln(os.Stderr, "scenario:", err)
		os.Exit(1)
	}
	// The scheduler limits the load, so it must see every scenario. -parallel still overrides this default.
	if err := flag.Set("test.parallel", "1000"); err != nil {
		panic(err)
	}
	var err error
	if sharedDir, err = os.MkdirTemp("", "muster-scenario-"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(sharedDir)
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	background.Go(func() { scheduler.run(ctx) })
	m.Run()
}

// findBinaries reads MUSTER_BIN and K3S_BIN, and prints which K3s the tests use.
func findBinaries() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("namespaces need root")
	}
	muster := os.Getenv("MUSTER_BIN")
	if muster == "" {
		muster = filepath.Join("..", "..", "bin", "muster")
	}
	if _, err := os.Stat(muster); err != nil {
		return fmt.Errorf("no muster binary (%w): `make build`, or set MUSTER_BIN", err)
	}
	k3s := os.Getenv("K3S_BIN")
	if k3s == "" {
		return fmt.Errorf("no k3s binary: set K3S_BIN to a real K3s or to the fake: K3S_BIN=$(e2e/k3slab/build)")
	}
	version, err := exec.Command(k3s, "--version").Output()
	if err != nil {
		return fmt.Errorf("ask %s for its version: %w", k3s, err)
	}
	line, _, _ := strings.Cut(string(version), "\n")
	binaries.isFake = strings.Contains(line, "k3slab")
	fmt.Printf("scenario: on %s: %s\n", describeK3s(), line)
	if binaries.muster, err = filepath.Abs(muster); err != nil {
		return err
	}
	binaries.k3s, err = filepath.Abs(k3s)
	return err
}

func describeK3s() string {
	if binaries.isFake {
		return "the fake K3s"
	}
	return "a real K3s"
}
