package internal

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/node/controller/shutdown"
)

func newStopPodsCommand() *cobra.Command {
	return &cobra.Command{
		Use: "stop-pods", Args: cobra.NoArgs,
		Short: "Stop K3s and its pods while the machine goes down (run by muster-pods.service)",
		RunE: func(c *cobra.Command, _ []string) error {
			err := k3s.StopPods(c.Context(), pods.Applications, api.DefaultShutdownTimeout)
			return errors.Join(err, k3s.StopPods(c.Context(), pods.All, shutdown.SystemTimeout))
		},
	}
}
