package diskcrypt

import (
	"bytes"
	"context"
	"errors"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"filippo.io/age/armor"

	"github.com/muster-edge/muster/internal/durable"
)

// ErrWrongKey means that a key is not this disk's recovery key.
var ErrWrongKey = errors.New("wrong recovery key for this disk")

// parseRecipients returns the SSH keys that age can encrypt to. ECDSA keys and keys on hardware tokens can only sign.
func parseRecipients(owners []string) (all []age.Recipient, err error) {
	for _, line := range owners {
		if r, err := agessh.ParseRecipient(line); err == nil {
			all = append(all, r)
		}
	}
	if len(all) == 0 {
		return nil, errors.New("cannot protect the recovery key: the configuration has no admin with a usable key")
	}
	return all, nil
}

// writeRecoveryKey stores the key, encrypted to its owners.
func (k *Keys) writeRecoveryKey(key []byte, owners []age.Recipient) error {
	var text bytes.Buffer
	armored := armor.NewWriter(&text)
	sealed, err := age.Encrypt(armored, owners...)
	if err != nil {
		return err
	}
	if _, err := sealed.Write(key); err != nil {
		return err
	}
	if err := errors.Join(sealed.Close(), armored.Close()); err != nil {
		return err
	}
	return durable.WriteFile(k.path(recoveryFile), text.Bytes(), 0o644) // any user who can log in may fetch it
}

// Recover restores automatic unlocking, given the recovery key. For any other key it returns ErrWrongKey and changes
// nothing.
func (p *Partition) Recover(ctx context.Context, typed string) error {
	key := parseRecoveryKey(typed)
	if err := p.testKey(ctx, key); err != nil {
		return err
	}
	return p.store(key)
}
