package remote

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"filippo.io/age/armor"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
)

// ErrNotRecipient means that the user's key does not decrypt a recovery key.
var ErrNotRecipient = errors.New("the recovery key is not encrypted to this machine's key")

var recoveryKeyPattern = regexp.MustCompile(`^[A-Z2-7]{32}$`)

// IsRecoveryKey reports whether text has the form of a disk's recovery key.
func IsRecoveryKey(text string) bool { return recoveryKeyPattern.MatchString(text) }

// OpenRecoveryKey decrypts a disk's recovery key with the user's key. The node has chosen the file, which could be any
// secret of this user, such as another site's token. Whatever does not look like a recovery key is therefore refused.
func (cfg Config) OpenRecoveryKey(file api.RecoveryKey) (string, error) {
	user, err := cfg.Key()
	if err != nil {
		return "", err
	}
	var sealed secrets.Sealed
	if sealed.Data, err = io.ReadAll(armor.NewReader(strings.NewReader(file.Key))); err != nil {
		return "", fmt.Errorf("read the recovery key: %w", err)
	}
	key, err := sealed.Open(user)
	if err != nil {
		return "", ErrNotRecipient
	}
	if !IsRecoveryKey(string(key)) {
		return "", errors.New("the node has registered another secret as its recovery key, so it may be compromised")
	}
	return string(key), nil
}
