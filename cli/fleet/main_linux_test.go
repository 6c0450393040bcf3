package fleet_test

import (
	"os"
	"testing"

	"github.com/muster-edge/muster/cli"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
)

// These tests use the whole command line, because the simulated fleet serves many of its commands.
func TestMain(m *testing.M) {
	clitest.NewRoot = cli.NewRootCommand
	systemtest.RaiseParallelism()
	os.Exit(systemtest.HideServices(m.Run))
}
