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

// requestFile holds a text that a person gave this machine alone, until it is tried.
const requestFile = "request.json"

// Document is a text as a person gave it.
type Document struct {
	Text []byte `json:"text"`
	// Signature is what `cosign sign-blob` made of it, "" for none.
	Signature string `json:"signature,omitempty"`
	// WorkerSignature is the signature of the text's worker part, if that differs from the text.
	WorkerSignature string `json:"worker_signature,omitempty"`
	// Name becomes [Version.Name] of a text that is given to one machine.
	Name string `json:"name,omitempty"`
	// NodeOnly says that this machine alone is to have it. Then it may have the machine's name and role.
	NodeOnly bool `json:"node_only,omitempty"`
}

// Effective returns what of the text counts. left names keys that each machine keeps as they are.
func (doc Document) Effective() (text []byte, removed []string, err error) {
	if doc.NodeOnly {
		return config.ForNode(documentName, doc.Text)
	}
	text, _, removed, err = config.SplitLocal(documentName, doc.Text)
	return text, removed, err
}

// WorkerPart returns what workers may read of a site's text, with the signature that they verify. removed reports
// whether that is less than the text ([config.WorkerPart]).
func (doc Document) WorkerPart() (part Document, removed bool, err error) {
	text, removed, err := config.WorkerPart(documentName, doc.Text)
	if err != nil || !removed {
		return Document{Text: text, Signature: doc.Signature}, false, err
	}
	return Document{Text: text, Signature: doc.WorkerSignature}, true, nil
}

// PublicDigest returns the digest of a text's worker part. Every member reads it, and the digest of a full text would
// let a worker test guesses of the masters' secrets.
func PublicDigest(text []byte) (string, error) {
	part, _, err := config.WorkerPart(documentName, text)
	return Digest(part), err
}

// documentName is what mistakes in a configuration call it that lies in no file yet.
const documentName = "the configuration"

// maxPackedSize leaves room in a record of the ledger for the keys of 150 members.
const maxPackedSize = 16 << 10

// Pack makes it short enough for the ledger, or says that it is too long.
func (doc Document) Pack() ([]byte, error) {
	text, err := json.Marshal(doc)
	if err != nil {
		return nil, err
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	if _, err = w.Write(text); err == nil {
		err = w.Close()
	}
	if err == nil && packed.Len() > maxPackedSize {
		err = fmt.Errorf("it has %d bytes when it is packed, and a site keeps at most %d: "+
			"large files belong into the image, or behind a URL",
			packed.Len(), maxPackedSize)
	}
	return packed.Bytes(), err
}

// Unpack reads what Pack made.
func Unpack(packed []byte) (doc Document, err error) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err == nil {
		var text []byte
		if text, err = io.ReadAll(io.LimitReader(r, 2*config.MaxSize)); err == nil {
			err = json.Unmarshal(text, &doc)
		}
	}
	if err != nil {
		return Document{}, fmt.Errorf("read the site's configuration: %w", err)
	}
	return doc, nil
}

// SetPending notes a text that this machine alone is to take.
func (st *Store) SetPending(doc Document) error {
	if err := os.MkdirAll(st.dir, 0o700); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	if err := durable.WriteJSON(st.path(requestFile), doc); err != nil {
		return fmt.Errorf("keep the configuration: %w", err)
	}
	return nil
}

// Pending returns the text that this machine alone is to take, false if there is none.
func (st *Store) Pending() (doc Document, ok bool, err error) {
	text, err := os.ReadFile(st.path(requestFile))
	if errors.Is(err, fs.ErrNotExist) {
		return doc, false, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &doc)
	}
	if err != nil {
		return doc, false, fmt.Errorf("read the configuration that this machine is to take: %w", err)
	}
	return doc, true, nil
}

// ClearPending drops it: it is tried, or refused.
func (st *Store) ClearPending() error {
	if err := os.Remove(st.path(requestFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("drop the configuration that this machine was to take: %w", err)
	}
	return nil
}
