package cmdutil

import (
	"context"
	"os"

	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/process"
)

// CredentialCommand is the internal command that kubectl runs as its credential plugin.
const CredentialCommand = "kubernetes-credential"

// SiteKubeconfig returns a kubeconfig with which kubectl reaches a remote site through this executable.
func SiteKubeconfig(ctx context.Context, site string) (string, error) {
	clientConfig, err := client.DefaultConfig()
	if err != nil {
		return "", err
	}
	executable, err := os.Executable()
	if err != nil {
		return "", err
	}
	return clientConfig.Kubeconfig(ctx, site, executable, "--site", site, process.InternalCommand, CredentialCommand)
}
