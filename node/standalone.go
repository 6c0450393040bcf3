package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/token"
)

// standaloneTokenFile holds the token of a machine that is a cluster by itself: its configuration wants K3s and has no token.
const standaloneTokenFile = "standalone.token"

// loadOrCreateStandaloneToken reads the token that this machine made for itself, or makes it. A member of a site never gets one: its
// configuration has lost the site's, and it would go on as a site of its own beside the others.
func loadOrCreateStandaloneToken(dir string) (token.Token, error) {
	path := filepath.Join(dir, standaloneTokenFile)
	line, err := os.ReadFile(path)
	if err == nil {
		return token.Parse(strings.TrimSpace(string(line)))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return token.Token{}, fmt.Errorf("read this machine's own token: %w", err)
	}
	if _, err := os.Stat(filepath.Join(dir, network.IDFile)); !errors.Is(err, fs.ErrNotExist) {
		return token.Token{},
			fmt.Errorf("this machine is a member of a site, and its configuration has no p2p.network_token any more: "+
				"put it back (`muster token show` on another master prints it), or wipe %s to start as a cluster by itself",
				dir)
	}
	tok, err := token.Generate(token.Options{})
	if err != nil {
		return token.Token{}, fmt.Errorf("make this machine's own token: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return token.Token{}, fmt.Errorf("keep this machine's own token: %w", err)
	}
	if err := durable.WriteFile(path, []byte(tok.Encode()+"\n"), 0o600); err != nil {
		return token.Token{}, fmt.Errorf("keep this machine's own token: %w", err)
	}
	return tok, nil
}

// removeStandaloneToken is for a machine that was alone and has the token of a network now, which it must not lose unnoticed.
// Whatever network_id it had, nobody else was in that mesh, and it has the network's from now on.
func removeStandaloneToken(dir, networkID string) error {
	own := filepath.Join(dir, standaloneTokenFile)
	if _, err := os.Stat(own); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	id := filepath.Join(dir, network.IDFile)
	_, err := os.Stat(id)
	if err == nil {
		err = durable.WriteFile(id, []byte(networkID), 0o600)
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) { // last, so that a power cut before it changes nothing
		err = os.Remove(own)
	}
	if err != nil {
		return fmt.Errorf("forget this machine's own token: %w", err)
	}
	return nil
}
