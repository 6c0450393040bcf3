package provision_test

import (
	"os"
	"testing"

	"github.com/muster-edge/muster/cli"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
)

func init() { clitest.NewRoot = cli.NewRootCommand }

func TestMain(m *testing.M) { os.Exit(systemtest.HideServices(m.Run)) }
