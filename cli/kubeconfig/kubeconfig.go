// Package kubeconfig implements `muster kubeconfig`, which gives kubectl access to a site.
package kubeconfig

import (
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// NewCommand returns `muster kubeconfig`.
func NewCommand() *cobra.Command {
	return cmdutil.AllowFlags(&cobra.Command{
		Use: "kubeconfig", Args: cobra.NoArgs,
		Short: "Print a kubeconfig for the site",
		Long: `Print a kubeconfig for the site's Kubernetes cluster.

On a master, this is the admin kubeconfig; a worker refuses with exit code 4. It
points to the site's virtual IP if there is one, and otherwise to this master's
address. Only nodes can reach a mesh address.

With --site, kubectl connects through Muster with your user's role: a viewer can
read, an operator can also delete and scale, and an admin has full access.`,
		Example: `  (umask 077 && muster kubeconfig > site.kubeconfig)
  muster --site berlin kubeconfig > ~/.kube/berlin
  kubectl --kubeconfig ~/.kube/berlin get pods -A`,
		RunE: func(c *cobra.Command, _ []string) error {
			text, err := kubeconfig(c)
			if err != nil {
				return err
			}
			_, err = io.WriteString(c.OutOrStdout(), text)
			return err
		},
	}, cmdutil.SiteFlag, cmdutil.RunDirFlag)
}

// kubeconfig returns the kubeconfig of the local master or, with --site, a kubeconfig with which this machine can reach
// that site.
func kubeconfig(c *cobra.Command) (string, error) {
	site, _ := cmdutil.Target(c)
	if site == "" {
		return cmdutil.Call(c, api.GetKubeconfig, nil)
	}
	return cmdutil.SiteKubeconfig(c.Context(), site)
}
