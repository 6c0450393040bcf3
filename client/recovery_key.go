package client

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"filippo.io/age/armor"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
)

var recoveryKeyPattern = regexp.MustCompile(`^[A-Z2-7]{32}$`)

// IsRecoveryKey reports whether text has the form of a disk's recovery key.
func IsRecoveryKey(text string) bool { return recoveryKeyPattern.MatchString(text) }

// OpenRecoveryKey decrypts a disk's recovery key with the user's key, or fails with [secrets.ErrNotRecipient].
//
// A disk is encrypted before its site exists, so the file has no [secrets.Label]. The node could send any other secret
// instead, but none with a label has the form of a recovery key.
func (cfg Config) OpenRecoveryKey(file api.RecoveryKey) (string, error) {
	user, err := cfg.Key()
	if err != nil {
		return "", err
	}
	key, err := secrets.Decrypt(armor.NewReader(strings.NewReader(file.Key)), user)
	if err != nil {
		return "", fmt.Errorf("read the recovery key: %w", err)
	}
	if !IsRecoveryKey(string(key)) {
		return "", errors.New("the node has registered another secret as its recovery key, so it may be compromised")
	}
	return string(key), nil
}
