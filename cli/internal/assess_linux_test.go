package internal

import (
	"fmt"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/node"
)

func TestMain(m *testing.M) {
	clitest.Main(m, func() *cobra.Command {
		c := NewCommand()
		c.AddCommand(LinuxCommands()...)
		return c
	})
}

func TestAssessCommand_DoesNothingWithoutSlots(t *testing.T) {
	require.Equal(t, clitest.Result{}, clitest.Run(t, "", "internal", "assess"))
	require.Equal(t, fmt.Sprintln(node.FeatureLevel), clitest.Run(t, "", "internal", "features").Stdout)
}
