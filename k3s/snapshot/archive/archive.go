// Package archive is the format of an encrypted snapshot: a tar archive that begins with a [Header], compressed with
// zstd and encrypted with age. `age -d -i KEY FILE | zstd -d | tar x` opens it without Muster.
//
// Unlike package snapshot, it builds on every OS, because laptops read such files too.
package archive

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

const (
	// TokenFile has K3s's server token, which decrypts the cluster's keys in the datastore.
	TokenFile  = "token"
	headerFile = "snapshot.json"
	// maxHeaderSize and windowSize are in bytes. The window is small, because memory matters more than speed here.
	maxHeaderSize = 64 << 10
	windowSize    = 1 << 20
)

// Header describes the snapshot in an archive. Except for Keys, the fields are those of snapshot.Snapshot.
type Header struct {
	Taken   time.Time `json:"taken"`
	Cluster string    `json:"cluster,omitempty"`
	K3s     string    `json:"k3s,omitempty"`
	Reason  string    `json:"reason"`
	Kind    string    `json:"kind"`
	// Size is that of the unpacked files, in bytes.
	Size int64 `json:"size"`
	// Keys describe the keys that open the archive. They are omitted for the site's snapshot key.
	Keys []string `json:"keys,omitempty"`
}

// Write writes an archive of the named files in dir. It sets the header's Size.
func Write(w io.Writer, header Header, dir string, names []string, to ...age.Recipient) error {
	header.Size = 0
	for _, name := range names {
		info, err := os.Stat(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		header.Size += info.Size()
	}
	head, err := json.Marshal(header)
	if err != nil {
		return err
	}
	encrypted, err := age.Encrypt(w, to...)
	if err != nil {
		return err
	}
	compressed, err := zstd.NewWriter(encrypted,
		zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true), zstd.WithWindowSize(windowSize))
	if err != nil {
		return err
	}
	files := tar.NewWriter(compressed)
	err = files.WriteHeader(&tar.Header{Name: headerFile, Mode: 0o600, Size: int64(len(head))})
	if err == nil {
		_, err = files.Write(head)
	}
	for _, name := range names {
		if err == nil {
			err = pack(files, filepath.Join(dir, name))
		}
	}
	return errors.Join(err, files.Close(), compressed.Close(), encrypted.Close())
}

func pack(files *tar.Writer, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if err := files.WriteHeader(&tar.Header{Name: info.Name(), Mode: 0o600, Size: info.Size()}); err != nil {
		return err
	}
	_, err = io.Copy(files, file)
	return err
}

// ErrWrongKey means that an archive was encrypted for other keys.
var ErrWrongKey = errors.New("the snapshot was encrypted with a different key")

// Decrypt returns the input of [NewReader]. It fails with ErrWrongKey if none of the keys opens the archive.
func Decrypt(encrypted io.Reader, keys ...age.Identity) (io.Reader, error) {
	decrypted, err := age.Decrypt(encrypted, keys...)
	if _, none := errors.AsType[*age.NoIdentityMatchError](err); none {
		return nil, ErrWrongKey
	}
	return decrypted, err
}

// Reader reads a decrypted archive.
type Reader struct {
	Header

	expanded *zstd.Decoder
	files    *tar.Reader
}

// NewReader reads the header. The caller must close the reader.
func NewReader(decrypted io.Reader) (*Reader, error) {
	expanded, err := zstd.NewReader(decrypted, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowSize))
	if err != nil {
		return nil, err
	}
	r := &Reader{expanded: expanded, files: tar.NewReader(expanded)}
	if err := r.readHeader(); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

func (r *Reader) readHeader() error {
	first, err := r.files.Next()
	if err != nil {
		return err
	}
	if first.Name != headerFile {
		return fmt.Errorf("unexpected first file %.64q in the archive", first.Name)
	}
	return json.NewDecoder(io.LimitReader(r.files, maxHeaderSize)).Decode(&r.Header)
}

// Each calls visit for each file after the header. The names are untrusted. Only a nil error shows that the archive is
// complete and intact.
func (r *Reader) Each(visit func(name string, content io.Reader) error) error {
	for {
		file, err := r.files.Next()
		if errors.Is(err, io.EOF) {
			_, err := io.Copy(io.Discard, r.expanded) // the checksums come last
			return err
		}
		if err == nil {
			err = visit(file.Name, r.files)
		}
		if err != nil {
			return err
		}
	}
}

// Close releases the reader's memory.
func (r *Reader) Close() { r.expanded.Close() }

// Verify reads a whole archive, and returns its header if it is intact and has the server token. It fails with
// ErrWrongKey if key does not open it.
func Verify(encrypted io.Reader, key age.Identity) (Header, error) {
	decrypted, err := Decrypt(encrypted, key)
	if err != nil {
		return Header{}, err
	}
	r, err := NewReader(decrypted)
	if err != nil {
		return Header{}, err
	}
	defer r.Close()
	hasToken := false
	err = r.Each(func(name string, _ io.Reader) error {
		hasToken = hasToken || name == TokenFile
		return nil
	})
	if err == nil && !hasToken {
		err = errors.New("the snapshot lacks K3s's token")
	}
	return r.Header, err
}
