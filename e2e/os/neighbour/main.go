// Command neighbour simulates a peer that helps a machine unlock its disk, without being a node itself.
//
//	neighbour answer DIR     prints its identity, then serves the machine whose lock is DIR/asker.json until killed
//	neighbour need LOCK      makes this machine's disk depend on the peer identity on standard input
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade/unlock"
)

func main() {
	err := errors.New("usage: neighbour answer DIR | neighbour need LOCK")
	if len(os.Args) == 3 && os.Args[1] == "answer" {
		err = serve(os.Args[2])
	} else if len(os.Args) == 3 && os.Args[1] == "need" {
		err = setPeer(os.Args[2])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "neighbour:", err)
		os.Exit(1)
	}
}

func serve(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, "asker.json"))
	if err != nil {
		return err
	}
	var client struct{ Identity unlock.Identity }
	if err := json.Unmarshal(text, &client); err != nil {
		return err
	}
	sealer, err := unlock.OpenSealer(filepath.Join(dir, "no-tpm"))
	if err != nil {
		return err
	}
	path := filepath.Join(dir, "unlock.json")
	lock, err := unlock.Open(path, sealer)
	if errors.Is(err, fs.ErrNotExist) {
		lock, err = unlock.Create(path, sealer, unlock.NewDiskKey())
	}
	if err == nil {
		err = lock.SetClients([]unlock.Identity{client.Identity})
	}
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(lock.Identity())
	}
	if err != nil {
		return err
	}
	return lock.Serve(context.Background(), slog.Default())
}

func setPeer(path string) error {
	var peer unlock.Identity
	if err := json.NewDecoder(os.Stdin).Decode(&peer); err != nil {
		return err
	}
	sealer, err := unlock.OpenSealer(unlock.TPMDevice)
	if err != nil {
		return err
	}
	defer sealer.Close() // nothing was written to it
	lock, err := unlock.Open(path, sealer)
	if err != nil {
		return err
	}
	key, err := lock.Key(context.Background())
	if err != nil {
		return err
	}
	return lock.SetPeers(context.Background(), key, []unlock.Identity{peer})
}
