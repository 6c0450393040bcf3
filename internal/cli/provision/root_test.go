package provision_test

import (
	"github.com/muster-edge/muster/internal/cli"
	"github.com/muster-edge/muster/internal/cli/clitest"
)

func init() { clitest.NewRoot = cli.NewRootCommand }
