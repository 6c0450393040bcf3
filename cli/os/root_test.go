package os_test

import (
	"github.com/muster-edge/muster/cli"
	"github.com/muster-edge/muster/cli/clitest"
)

func init() { clitest.NewRoot = cli.NewRootCommand }
