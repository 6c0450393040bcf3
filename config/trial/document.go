package trial

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"

	"github.com/muster-edge/muster/config"
)

// Document is a configuration as the user submitted it.
type Document struct {
	Text []byte `json:"text"`
}

// Effective returns the part of the text that applies. removed lists the keys for which each machine keeps its own
// value.
func (doc Document) Effective() (text []byte, removed []string, err error) {
	text, _, removed, err = config.SplitLocal(documentName, doc.Text)
	return text, removed, err
}

// WorkerPart returns what workers may read of a site's text. removed reports whether that is less than the text
// ([config.WorkerPart]).
func (doc Document) WorkerPart() (part Document, removed bool, err error) {
	part.Text, removed, err = config.WorkerPart(documentName, doc.Text)
	return part, removed, err
}

// PublicDigest returns the digest of a text's worker part. It excludes the rest because every member can read the
// digest, and a digest of the full text would let a worker brute-force the masters' secrets.
func PublicDigest(text []byte) (string, error) {
	part, _, err := config.WorkerPart(documentName, text)
	return Digest(part), err
}

// documentName is used in errors about a configuration that has no file yet.
const documentName = "the configuration"

// maxPackedSize leaves space in a ledger record for the keys of 150 members.
const maxPackedSize = 16 << 10

// Pack compresses the document for the ledger. It returns an error if the result is too large.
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
		err = fmt.Errorf("the compressed size of %d bytes exceeds the site's limit of %d; put large files in the OS "+
			"image or download them from a URL",
			packed.Len(), maxPackedSize)
	}
	return packed.Bytes(), err
}

// Unpack reverses [Document.Pack].
func Unpack(packed []byte) (doc Document, err error) {
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err == nil {
		var text []byte
		if text, err = io.ReadAll(io.LimitReader(r, 2*config.MaxSize)); err == nil {
			err = json.Unmarshal(text, &doc)
		}
	}
	if err != nil {
		return Document{}, fmt.Errorf("read site configuration: %w", err)
	}
	return doc, nil
}
