package staging

import (
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/upgrade/image"
)

// SiteKeysFile, in a node's state directory, holds the site's signing keys. If it exists, it takes precedence over the
// node's own cosign and cosign-key.
const SiteKeysFile = "signing-keys"

// SigningKeys returns the PEM public keys and keyless policies in cosign-key, which is one entry or a list. An entry is
// inline or the path of a file. Each public key is returned separately, in a canonical form. off reports `cosign: false`.
// Otherwise a key enables verification without `cosign: true`.
func SigningKeys(cfg *config.Config) (keys []string, off bool, err error) {
	var required config.Bool
	isSet, err := cfg.Block("cosign", &required)
	if err != nil {
		return nil, false, invalid(err)
	}
	if isSet && !bool(required) {
		return nil, true, nil
	}
	entries := []string{""}
	if _, err := cfg.Block("cosign-key", &entries[0]); err != nil {
		if _, err := cfg.Block("cosign-key", &entries); err != nil {
			return nil, false, invalid(err)
		}
	}
	for _, entry := range entries {
		found, err := readSigningKeys(entry)
		if err != nil {
			return nil, false, invalid(err)
		}
		keys = append(keys, found...)
	}
	if bool(required) && len(keys) == 0 {
		return nil, false, invalid(errors.New("the configuration requires signatures (cosign: true) but sets no " +
			"cosign-key; set it to a public key, or to a keyless policy that names the signer"))
	}
	return keys, false, nil
}

// readSigningKeys returns the keys in one entry of cosign-key.
func readSigningKeys(entry string) (keys []string, err error) {
	data := []byte(entry)
	switch {
	case entry == "":
		return nil, nil
	case strings.Contains(entry, "-----BEGIN") || image.IsKeylessPolicy(data):
		err = checkKey("cosign-key", data)
	case strings.Contains(entry, "://"):
		err = fmt.Errorf("cosign-key %q is not supported; use a local file or an inline key", entry)
	default:
		if data, err = ReadKey(entry); err != nil {
			err = fmt.Errorf("cosign-key in the configuration: %w; pass --key FILE to use another key", err)
		}
	}
	if err != nil {
		return nil, err
	}
	if image.IsKeylessPolicy(data) {
		return []string{string(data)}, nil
	}
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		key := pem.EncodeToMemory(&pem.Block{Type: block.Type, Bytes: block.Bytes})
		if err := checkKey("cosign-key", key); err != nil {
			return nil, err
		}
		keys = append(keys, string(key))
	}
	return keys, nil
}

// ReadKey reads a cosign public key or a keyless policy from a file.
func ReadKey(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read signature key: %w", err)
	}
	return data, checkKey(path, data)
}

// checkKey detects common mistakes, such as a private key or the wrong file, before a registry is contacted.
func checkKey(name string, data []byte) error {
	block, _ := pem.Decode(data)
	switch {
	case image.IsKeylessPolicy(data):
		if err := image.CheckKey(data); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	case block == nil:
		return fmt.Errorf("%s contains no \"PUBLIC KEY\" PEM block; `cosign generate-key-pair` "+
			"writes one to cosign.pub",
			name)
	case block.Type != "PUBLIC KEY":
		return fmt.Errorf("%s contains a %q; use the public key (cosign.pub)", name, block.Type)
	}
	return nil
}
