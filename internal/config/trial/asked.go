package trial

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/durable"
)

// askedFile holds a text that a person gave this machine alone, until it is tried.
const askedFile = "asked.json"

// Given is a text as a person gave it.
type Given struct {
	Text []byte `json:"text"`
	// Signature is what `cosign sign-blob` made of it, "" for none.
	Signature string `json:"signature,omitempty"`
	// WorkerSignature is the signature of the text's worker part, if that differs from the text.
	WorkerSignature string `json:"worker_signature,omitempty"`
	// Name becomes [Text.Name] of a text that is given to one machine.
	Name string `json:"name,omitempty"`
	// Alone says that this machine alone is to have it. Then it may have the machine's name and role.
	Alone bool `json:"alone,omitempty"`
}

// Kept returns what of the text counts. left names keys that each machine keeps as they are.
func (g Given) Kept() (text []byte, left []string, err error) {
	if g.Alone {
		return config.ForOne(givenName, g.Text)
	}
	text, _, left, err = config.Own(givenName, g.Text)
	return text, left, err
}

// WorkerPart returns what workers may read of a site's text, with the signature that they verify. removed reports
// whether that is less than the text ([config.WorkerPart]).
func (g Given) WorkerPart() (part Given, removed bool, err error) {
	text, removed, err := config.WorkerPart(givenName, g.Text)
	if err != nil || !removed {
		return Given{Text: text, Signature: g.Signature}, false, err
	}
	return Given{Text: text, Signature: g.WorkerSignature}, true, nil
}

// PublicDigest returns the digest of a text's worker part. Every member reads it, and the digest of a full text would
// let a worker test guesses of the masters' secrets.
func PublicDigest(text []byte) (string, error) {
	part, _, err := config.WorkerPart(givenName, text)
	return Digest(part), err
}

// givenName is what mistakes in a configuration call it that lies in no file yet.
const givenName = "the configuration"

// maxPacked leaves room in a record of the ledger for the keys of 150 members.
const maxPacked = 16 << 10

// Pack makes it short enough for the ledger, or says that it is too long.
func (g Given) Pack() ([]byte, error) {
	text, err := json.Marshal(g)
	if err != nil {
		return nil, err
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	if _, err = w.Write(text); err == nil {
		err = w.Close()
	}
	if err == nil && packed.Len() > maxPacked {
		err = fmt.Errorf("it has %d bytes when it is packed, and a site keeps at most %d: large files belong into the image, or behind a URL",
			packed.Len(), maxPacked)
	}
	return packed.Bytes(), err
}

// Unpack reads what Pack made.
func Unpack(packed []byte) (g Given, err error) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err == nil {
		var text []byte
		if text, err = io.ReadAll(io.LimitReader(r, 2*config.MaxSize)); err == nil {
			err = json.Unmarshal(text, &g)
		}
	}
	if err != nil {
		return Given{}, fmt.Errorf("read the site's configuration: %w", err)
	}
	return g, nil
}

// Ask notes a text that this machine alone is to take.
func (k *Keeper) Ask(g Given) error {
	if err := os.MkdirAll(k.dir, 0o700); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	if err := durable.WriteJSON(k.path(askedFile), g); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	return nil
}

// Asked returns the text that this machine alone is to take, false if there is none.
func (k *Keeper) Asked() (g Given, asked bool, err error) {
	text, err := os.ReadFile(k.path(askedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return g, false, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &g)
	}
	if err != nil {
		return g, false, fmt.Errorf("read the configuration that this machine is to take: %w", err)
	}
	return g, true, nil
}

// Forget drops it: it is tried, or refused.
func (k *Keeper) Forget() error {
	if err := os.Remove(k.path(askedFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("drop the configuration that this machine was to take: %w", err)
	}
	return nil
}
