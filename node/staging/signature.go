package staging

import (
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/upgrade/image"
)

// cosignKey returns the key that Kairos's cosign and cosign-key settings select. Setting a key enables verification
// without cosign: true. cosign: false disables it.
func cosignKey(cfg *config.Config) ([]byte, error) {
	var required config.Bool
	isSet, err := cfg.Block("cosign", &required)
	if err != nil {
		return nil, invalid(err)
	}
	var keyRef string
	if _, err := cfg.Block("cosign-key", &keyRef); err != nil {
		return nil, invalid(err)
	}
	switch {
	case !bool(required) && (isSet || keyRef == ""):
		return nil, nil
	case keyRef == "":
		return nil, invalid(errors.New("the configuration requires signatures (cosign: true) but sets no " +
			"cosign-key; set it to a public key, or to a keyless policy that names the signer"))
	case strings.Contains(keyRef, "-----BEGIN") || image.IsKeylessPolicy([]byte(keyRef)):
		if err := checkKey("cosign-key", []byte(keyRef)); err != nil {
			return nil, invalid(err)
		}
		return []byte(keyRef), nil
	case strings.Contains(keyRef, "://"):
		return nil, invalid(fmt.Errorf("cosign-key %q is not supported; use a local file or an inline key", keyRef))
	}
	key, err := ReadKey(keyRef)
	if err != nil {
		return nil, invalid(fmt.Errorf("cosign-key in the configuration: %w; pass --key FILE to use another key", err))
	}
	return key, nil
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

// VerifyConfig returns an error if cfg names a cosign-key and the new configuration is not signed with it.
func VerifyConfig(cfg *config.Config, candidate trial.Document) error {
	key, err := cosignKey(cfg)
	if err != nil {
		return fmt.Errorf("load the cosign-key that verifies configuration changes: %w", err)
	}
	if key == nil {
		return nil
	}
	if err := image.VerifyBlob(key, candidate.Text, candidate.Signature); err != nil {
		return fmt.Errorf("this node has a cosign-key, so the configuration must be signed: %w", err)
	}
	return nil
}
