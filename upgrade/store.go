package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/grub"
)

// metadataStore is what a machine knows of its images, whichever of them runs: the environment that the boot loader decides
// by, and the story of upgrades. Both are files on COS_OEM.
type metadataStore struct {
	oem  string            // where COS_OEM is mounted
	step func(name string) // called after each durable step
}

func envPath(oem string) string     { return filepath.Join(oem, "grubenv") }
func historyPath(oem string) string { return filepath.Join(oem, "muster", "upgrade.json") }

func (s metadataStore) readEnv() (grub.Env, error) { return grub.ReadEnv(envPath(s.oem)) }

// readOrCreateEnv is readEnv. In recovery one that cannot be read is made anew, for no other image may ever run to do so.
func (s metadataStore) readOrCreateEnv(slot string) (grub.Env, error) {
	env, err := s.readEnv()
	if slot != Recovery || !errors.Is(err, grub.ErrEnvUnreadable) {
		return env, err
	}
	if err := s.createEnv(grub.Env{}); err != nil {
		return grub.Env{}, err
	}
	return s.readEnv()
}

func (s metadataStore) createEnv(env grub.Env) error {
	if err := grub.CreateEnv(envPath(s.oem), env); err != nil {
		return err
	}
	s.step("create environment")
	return boot.SyncFS(s.oem) // GRUB reads no journal
}

// writeEnv writes the environment if it says anything new.
func (s metadataStore) writeEnv(before, after grub.Env) error {
	oldBlock, err := before.Encode()
	if err != nil {
		return err
	}
	newBlock, err := after.Encode()
	if err != nil {
		return err
	}
	if string(oldBlock) == string(newBlock) {
		return nil
	}
	if err := after.Write(envPath(s.oem)); err != nil {
		return err
	}
	s.step("write environment")
	return nil
}

// setNextEntry has the next boot alone start that entry of the boot menu.
func (s metadataStore) setNextEntry(entry string) error {
	env, err := s.readEnv()
	if err != nil {
		return err
	}
	after := env
	after.NextEntry = entry
	return s.writeEnv(env, after)
}

// readHistory returns the story. A file that is not JSON counts as none: it must not stop a machine from being repaired.
func (s metadataStore) readHistory() (history, error) {
	data, err := os.ReadFile(historyPath(s.oem))
	if errors.Is(err, os.ErrNotExist) {
		return history{}, nil
	}
	if err != nil {
		return history{}, fmt.Errorf("read the story of upgrades: %w", err)
	}
	h, err := decodeHistory(data)
	if err != nil {
		return history{}, nil //nolint:nilerr // see above
	}
	return h, nil
}

func (s metadataStore) writeHistory(h history) error {
	path := historyPath(s.oem)
	data, err := h.encode()
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o755)
	}
	if err == nil {
		err = durable.WriteFile(path, data, 0o644)
	}
	if err != nil {
		return fmt.Errorf("write the story of upgrades: %w", err)
	}
	s.step("write story")
	return nil
}
