package node

import (
	"path/filepath"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/token"
)

// tokenFiles are where a rotated token is kept: with the identity, and where a reset of this machine finds it.
func tokenFiles(opts Options) []string {
	files := []string{filepath.Join(opts.StateDir, network.TokenFile)}
	if opts.OEMDir != "" {
		files = append(files, filepath.Join(opts.OEMDir, "muster", network.TokenFile))
	}
	return files
}

// CurrentToken returns the token by which newcomers are let in now, as far as a member's disk says: the configured one, or
// the one by which that was replaced.
func CurrentToken(opts Options, configured string) (string, error) {
	tok, err := token.Parse(configured)
	if err != nil {
		return "", err
	}
	store, _ := network.OpenTokenStore(tok, "", tokenFiles(opts)...) // the agent has warned of files that are of no use
	return store.Tokens().Current, nil
}
