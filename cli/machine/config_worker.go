package machine

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
)

func newConfigWorkerPartCommand() *cobra.Command {
	return &cobra.Command{
		Use: "worker-part FILE", Args: cobra.ExactArgs(1), ValidArgsFunction: cmdutil.CompleteCloudConfigs,
		Short: "Print the part of a site's cloud-config that workers receive",
		Long: `Print the part of a site's cloud-config that workers receive ("-" reads standard input).
It omits applications.values, k3s.env, most of k3s.args and the credentials of
p2p.auto.ha.external_db. Anyone with the network token can read this part.

If cosign-key is set, workers verify this part, so it needs its own signature if it differs
from the full file. ` + "`muster config apply FILE`" + ` reads that signature from FILE.worker.sig.`,
		Example: "  muster config worker-part site.yaml > worker.yaml",
		RunE: func(c *cobra.Command, args []string) error {
			name, text, err := cmdutil.ReadConfig(c, args[0])
			if err != nil {
				return err
			}
			if _, err := config.CheckSite(name, text); err != nil {
				return cmdutil.WrapInvalid(err)
			}
			part, _, err := config.WorkerPart(name, text)
			if err != nil {
				return cmdutil.WrapInvalid(err)
			}
			_, err = c.OutOrStdout().Write(part)
			return err
		},
	}
}
