package image

import (
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"
	"strings"
	"sync"
)

// rebuiltTar is the tar of a rebuilt layer. It tells its reader which bytes are a whole file of this machine. That
// file's tree lists the hash, so nobody has to take it again. Most files of a new image are such files, and a processor
// without instructions for SHA-256 (Raspberry Pi 4) hashes slower than its disk reads.
//
// A wrong list installs nothing wrong. The layer's digest shows a file that differs from the image, and reading the
// slot back shows a file that differs from its hash.
type rebuiltTar struct {
	*bufferedPipe
	// knownDigests has the digests of such files by their Range in the tar, for a table may lie about names.
	knownDigests sync.Map
}

// layerReader knows how far a layer's tar has been read.
type layerReader struct {
	r       io.Reader
	n       int64
	rebuilt *rebuiltTar // nil for a layer that was pulled whole
}

func (l *layerReader) Read(p []byte) (int, error) {
	n, err := l.r.Read(p)
	l.n += int64(n)
	return n, err
}

// fileSum takes the hash of a file that is written to it, unless a tree of this machine lists the hash.
type fileSum struct {
	hash        hash.Hash
	layer       *layerReader // nil for a file that comes from no rebuilt layer
	at          Range        // in the layer
	knownDigest string
}

// newFileSum is for the file of that size whose content comes next from layer, which may be nil.
func newFileSum(layer *layerReader, size int64) *fileSum {
	s := &fileSum{hash: sha256.New()}
	if layer != nil && layer.rebuilt != nil {
		s.layer, s.at = layer, Range{layer.n, layer.n + size}
	}
	return s
}

func (s *fileSum) Write(p []byte) (int, error) {
	// Ask with the first bytes. Until they have come, the tar's writer may still be at the file before.
	if s.layer != nil && s.knownDigest == "" {
		if digest, found := s.layer.rebuilt.knownDigests.LoadAndDelete(s.at); found {
			s.knownDigest = digest.(string)
		} else {
			s.layer = nil
		}
	}
	if s.knownDigest != "" {
		return len(p), nil
	}
	return s.hash.Write(p)
}

// sum returns the hash of what was written, or nil if it is not known.
func (s *fileSum) sum() []byte {
	if s.knownDigest == "" {
		return s.hash.Sum(nil)
	}
	sum, err := hex.DecodeString(strings.TrimPrefix(s.knownDigest, "sha256:"))
	if err != nil || s.layer.n != s.at.To { // a sparse file is longer than its bytes in the tar
		return nil
	}
	return sum
}
