package fleet

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"filippo.io/age"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/signingkey"
)

const (
	offlineAdmin = "offline-admin"
	// ageKeyFile is where sops looks for its keys, in the user's configuration directory.
	ageKeyFile = "sops/age/keys.txt"
)

// SigningKeyFile returns where [Directory.Init] keeps the private key for releases.
func SigningKeyFile(cfg client.Config) string { return filepath.Join(cfg.Dir, "signing.key") }

// AgeKeyFile returns where [Directory.Init] keeps the user's key for SOPS. Unlike Go, sops obeys $XDG_CONFIG_HOME on
// macOS too.
func AgeKeyFile(cfg client.Config) string {
	return filepath.Join(cmp.Or(os.Getenv("XDG_CONFIG_HOME"), filepath.Dir(cfg.Dir)), ageKeyFile)
}

// addKeys fills in the public keys, and creates the private ones that are missing.
func (s *starter) addKeys(own client.Config) error {
	offline := client.Config{Dir: filepath.Join(s.OfflineDir, filepath.Base(own.Dir))}
	if err := s.addAdmin(s.User, own, AgeKeyFile(own)); err != nil {
		return err
	}
	if err := s.addAdmin(offlineAdmin, offline, filepath.Join(s.OfflineDir, ageKeyFile)); err != nil {
		return err
	}
	if s.Admins[0].ID == s.Admins[1].ID {
		return api.UsageError(fmt.Errorf("%s has your own key, but the second admin needs another", s.OfflineDir))
	}
	key, err := signingkey.ReadOrCreate(SigningKeyFile(own))
	if err != nil {
		return err
	}
	public, err := signingkey.PublicPEM(key)
	s.SigningKey = strings.Split(strings.TrimSpace(string(public)), "\n")
	return err
}

func (s *starter) addAdmin(name string, cfg client.Config, ageFile string) error {
	key, err := cfg.Key()
	if err != nil {
		return err
	}
	recipient, err := ensureAgeKey(ageFile)
	s.Admins = append(s.Admins, api.User{Name: name, ID: key.ID().String()})
	s.Recipients = append(s.Recipients, recipient)
	return err
}

// ensureAgeKey returns the recipient of the first ordinary key in a file, which it creates if there is none. It never
// changes an existing file, which may be encrypted or belong to a password manager.
func ensureAgeKey(file string) (recipient string, _ error) {
	text, err := durable.ReadFileLimit(file, client.MaxFileSize)
	if errors.Is(err, fs.ErrNotExist) {
		return createAgeKey(file)
	} else if err != nil {
		return "", err
	}
	for line := range bytes.Lines(text) {
		if key, err := age.ParseX25519Identity(string(bytes.TrimSpace(line))); err == nil {
			return key.Recipient().String(), nil
		}
	}
	return "", fmt.Errorf("%s has no plain X25519 key. Add one from `age-keygen`; you can replace it in %s later",
		file, sopsRulesFile)
}

func createAgeKey(file string) (recipient string, _ error) {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return "", err
	}
	recipient = key.Recipient().String()
	return recipient, durable.WriteFile(file, fmt.Appendf(nil, "# public key: %s\n%s\n", recipient, key), 0o600)
}
