package node

import (
	"path/filepath"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/token"
)

// tokenFiles returns the paths that store a rotated token: one in the state directory, and one that survives a reset.
func tokenFiles(opts Options) []string {
	files := []string{filepath.Join(opts.StateDir, network.TokenFile)}
	if opts.OEMDir != "" {
		files = append(files, filepath.Join(opts.OEMDir, "muster", network.TokenFile))
	}
	return files
}

// CurrentToken returns the token that currently admits new nodes, according to the local disk: the configured one, or
// its replacement after a rotation.
func CurrentToken(opts Options, configured string) (string, error) {
	tok, err := token.Parse(configured)
	if err != nil {
		return "", err
	}
	store, _ := network.OpenTokenStore(tok, "", tokenFiles(opts)...) // the agent reports unusable files
	return store.Tokens().Current, nil
}
