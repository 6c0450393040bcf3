package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/token"
)

// standaloneTokenFile holds the token of a standalone machine, whose configuration enables K3s but has no token.
const standaloneTokenFile = "standalone.token"

// loadOrCreateStandaloneToken loads or generates the token of a standalone machine. It fails on a member of a site
// whose configuration has lost the token, because that node would otherwise continue as a separate site.
func loadOrCreateStandaloneToken(dir string) (token.Token, error) {
	path := filepath.Join(dir, standaloneTokenFile)
	line, err := os.ReadFile(path)
	if err == nil {
		return token.Parse(strings.TrimSpace(string(line)))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return token.Token{}, fmt.Errorf("read the standalone token: %w", err)
	}
	if _, err := os.Stat(filepath.Join(dir, network.IDFile)); !errors.Is(err, fs.ErrNotExist) {
		return token.Token{},
			fmt.Errorf("this node is a member of a site, but its configuration no longer has p2p.network_token. "+
				"Restore the token (`muster token show` on another master prints it), "+
				"or wipe %s to start a standalone cluster",
				dir)
	}
	tok, err := token.Generate(token.Options{})
	if err != nil {
		return token.Token{}, fmt.Errorf("generate a standalone token: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return token.Token{}, fmt.Errorf("save the standalone token: %w", err)
	}
	if err := durable.WriteFile(path, []byte(tok.Encode()+"\n"), 0o600); err != nil {
		return token.Token{}, fmt.Errorf("save the standalone token: %w", err)
	}
	return tok, nil
}

// removeStandaloneToken removes the generated token once a standalone machine is configured with a network's token, so
// that a later loss of that token is detected. It also adopts the new network_id, which is safe because the old mesh
// had no other node.
func removeStandaloneToken(dir, networkID string) error {
	own := filepath.Join(dir, standaloneTokenFile)
	if _, err := os.Stat(own); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	id := filepath.Join(dir, network.IDFile)
	_, err := os.Stat(id)
	if err == nil {
		err = repair.SpareOf(id).Write([]byte(networkID))
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) { // last, so that a power cut before it is harmless
		err = repair.SpareOf(own).Remove()
	}
	if err != nil {
		return fmt.Errorf("remove the standalone token: %w", err)
	}
	return nil
}
