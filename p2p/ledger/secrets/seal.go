package secrets

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

const (
	maxSecretSize = 32 << 10 // bytes before sealing; an admin kubeconfig has 3 kB
	// maxRecipients limits the recipients of one record, each of which takes about 200 bytes. A secret for more nodes
	// is split into parts with names like "agent-token/2".
	maxRecipients = 150
	maxLabelSize  = 256 // bytes of [Label.header]
)

// Errors of [Sealed.Open].
var (
	ErrNotRecipient = errors.New("it is not encrypted to this machine's key")
	ErrWrongLabel   = errors.New("it was sealed for another purpose or site")
)

// Label says what a secret is. It is a part of the ciphertext, so whoever has only that cannot have a recipient decrypt
// it as something else. It does not authenticate the sender: anybody can seal a secret of their own with any label.
type Label struct {
	// Purpose is the name of a secret in the ledger, or of a kind of record in a fleet directory.
	Purpose string
	// Site is the site's ID in the ledger, and its name in a fleet directory. It is empty for a secret of no site.
	Site string
}

// header returns the line that precedes the secret in the plaintext.
func (l Label) header() []byte { return fmt.Appendf(nil, "muster-secret/1 %q %q\n", l.Purpose, l.Site) }

// Sealed is a secret that only its recipients can read.
type Sealed struct{ roles.Sealed }

// Seal encrypts a secret to the nodes: an age file with one SSH Ed25519 stanza
// (filippo.io/age/agessh) for each, made from the key inside its peer ID.
func Seal(label Label, secret []byte, to []peer.ID) (Sealed, error) {
	if len(secret) > maxSecretSize {
		return Sealed{}, fmt.Errorf("seal: the secret has %d bytes, more than %d", len(secret), maxSecretSize)
	}
	if len(to) == 0 || len(to) > maxRecipients {
		return Sealed{}, fmt.Errorf("seal: %d recipients, want 1 to %d", len(to), maxRecipients)
	}
	var s Sealed
	var recipients []age.Recipient
	for _, id := range to {
		pub, err := identity.PublicKey(id)
		if err != nil {
			return Sealed{}, fmt.Errorf("seal to %s: %w", id, err)
		}
		key, err := ssh.NewPublicKey(pub)
		if err != nil {
			return Sealed{}, fmt.Errorf("seal to %s: %w", id, err)
		}
		f, err := agessh.NewEd25519Recipient(key)
		if err != nil {
			return Sealed{}, fmt.Errorf("seal to %s: %w", id, err)
		}
		recipients = append(recipients, f)
		s.To = append(s.To, id.String())
	}
	slices.Sort(s.To)
	if len(slices.Compact(slices.Clone(s.To))) != len(s.To) {
		return Sealed{}, errors.New("seal: duplicate recipient")
	}
	var out bytes.Buffer
	w, err := age.Encrypt(&out, recipients...)
	if err != nil {
		return Sealed{}, fmt.Errorf("seal: %w", err)
	}
	if _, err := w.Write(append(label.header(), secret...)); err != nil {
		return Sealed{}, fmt.Errorf("seal: %w", err)
	}
	if err := w.Close(); err != nil {
		return Sealed{}, fmt.Errorf("seal: %w", err)
	}
	s.Data = out.Bytes()
	return s, nil
}

// Open decrypts the secret. It fails with [ErrNotRecipient] or [ErrWrongLabel] unless it was sealed to id with label.
func (s Sealed) Open(label Label, id *identity.Identity) ([]byte, error) {
	text, err := Decrypt(bytes.NewReader(s.Data), id)
	if err != nil {
		return nil, err
	}
	secret, hasLabel := bytes.CutPrefix(text, label.header())
	if !hasLabel {
		return nil, fmt.Errorf("open sealed secret: %w", ErrWrongLabel)
	}
	return secret, nil
}

// Decrypt decrypts an age file that has no [Label]. The caller must check that the result has the form that it expects.
func Decrypt(file io.Reader, id *identity.Identity) ([]byte, error) {
	key, err := agessh.NewEd25519Identity(id.Ed25519())
	if err != nil {
		return nil, fmt.Errorf("open sealed secret: %w", err)
	}
	f, err := age.Decrypt(file, key)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		err = ErrNotRecipient
	}
	if err != nil {
		return nil, fmt.Errorf("open sealed secret: %w", err)
	}
	secret, err := io.ReadAll(io.LimitReader(f, maxLabelSize+maxSecretSize+1))
	if err != nil {
		return nil, fmt.Errorf("open sealed secret: %w", err)
	}
	if len(secret) > maxLabelSize+maxSecretSize {
		return nil, fmt.Errorf("open sealed secret: more than %d bytes", maxSecretSize)
	}
	return secret, nil
}

// Recipients returns the recipients that the record lists.
func (s Sealed) Recipients() []peer.ID {
	var out []peer.ID
	for _, to := range s.To {
		if id, err := peer.Decode(to); err == nil {
			out = append(out, id)
		}
	}
	return out
}

// Missing returns the nodes in want that are not recipients.
func (s Sealed) Missing(want []peer.ID) []peer.ID {
	have := s.Recipients()
	return slices.DeleteFunc(slices.Clone(want), func(id peer.ID) bool { return slices.Contains(have, id) })
}

// Encode returns the secret as a ledger record.
func (s Sealed) Encode() ([]byte, error) { return roles.EncodeRecord(s) }

// ParseSealed decodes a ledger record. It uses no key, so it cannot verify the list of recipients.
func ParseSealed(b []byte) (Sealed, error) {
	var s Sealed
	if len(b) > decisions.MaxValueSize {
		return Sealed{}, fmt.Errorf("%d bytes exceed the limit of %d", len(b), decisions.MaxValueSize)
	}
	if err := json.Unmarshal(b, &s); err != nil {
		return Sealed{}, err
	}
	if len(s.To) == 0 || len(s.To) > maxRecipients {
		return Sealed{}, fmt.Errorf("%d recipients, want 1 to %d", len(s.To), maxRecipients)
	}
	for i, to := range s.To {
		if _, ok := identity.Parse(to); !ok {
			return Sealed{}, fmt.Errorf("recipient %q is not a peer ID", to)
		}
		if i > 0 && s.To[i-1] >= to {
			return Sealed{}, errors.New("recipients are unsorted or contain duplicates")
		}
	}
	const intro = "age-encryption.org/v1\n"
	if !bytes.HasPrefix(s.Data, []byte(intro)) {
		return Sealed{}, errors.New("the sealed data is not an age file")
	}
	return s, nil
}
