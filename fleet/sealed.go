package fleet

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
)

// A site's records are sealed with its name. That survives a rebuild, and unlike an ID or a key, a pull request cannot
// copy it to a site with other admins, to have the record encrypted to them.

func (s Desired) sealToAdmins(label secrets.Label, secret []byte) (secrets.Sealed, error) {
	var admins []peer.ID
	for _, key := range s.Admins() {
		if id, ok := identity.Parse(key); ok {
			admins = append(admins, id)
		}
	}
	if len(admins) == 0 {
		return secrets.Sealed{}, errors.New("p2p.users has no admin to whom the secret could be encrypted")
	}
	return secrets.Seal(label, secret, admins)
}

// openRecord decrypts a secret of the named file with the user's key. Errors wrap those of [secrets.Sealed.Open].
func openRecord(cfg client.Config, file string, sealed secrets.Sealed, label secrets.Label) ([]byte, error) {
	user, err := cfg.Key()
	if err != nil {
		return nil, err
	}
	secret, err := sealed.Open(label, user)
	if errors.Is(err, secrets.ErrNotRecipient) {
		return nil, fmt.Errorf("%s: %w. Another admin must run this command, or `muster fleet apply`", file, err)
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w. Undo the commit that has changed or moved it", file, err)
	}
	return secret, nil
}

func (d *Directory) writeRecord(file string, record any) error {
	text, err := json.MarshalIndent(record, "", "  ")
	if err != nil {
		return err
	}
	return d.config.WriteFile(file, append(text, '\n'), 0o600)
}
