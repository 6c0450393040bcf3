package internal

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/node"
)

// newFeaturesCommand returns the hidden command that an image build uses to record the feature level.
func newFeaturesCommand() *cobra.Command {
	return &cobra.Command{
		Use: "features", Args: cobra.NoArgs,
		Short: "Print this version's feature level, for /usr/lib/muster/features",
		RunE:  func(c *cobra.Command, _ []string) error { return cmdutil.Println(c, node.FeatureLevel) },
	}
}
