package image

import (
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"
	"strings"
	"sync"
)

// rebuiltTar is the tar of a rebuilt layer. It records which ranges are whole local files, whose hashes are already in
// their tree's list. Most files of a new image are like that, and a CPU without SHA-256 instructions (Raspberry Pi 4)
// hashes more slowly than its disk reads.
//
// A wrong list cannot corrupt a slot unnoticed. The layer's digest detects a file that differs from the image, and
// verifying the slot detects a file that differs from its hash.
type rebuiltTar struct {
	*bufferedPipe
	// knownDigests maps a Range of the tar to the file's digest. It is not keyed by name, because the TOC is untrusted.
	knownDigests sync.Map
}

// layerReader tracks the read offset in a layer's tar.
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

// fileSum hashes the file that is written to it, unless a local tree already lists the hash.
type fileSum struct {
	hash        hash.Hash
	layer       *layerReader // nil unless the file comes from a rebuilt layer
	at          Range        // in the layer
	knownDigest string
}

// newFileSum returns a fileSum for the next size bytes of layer, which may be nil.
func newFileSum(layer *layerReader, size int64) *fileSum {
	s := &fileSum{hash: sha256.New()}
	if layer != nil && layer.rebuilt != nil {
		s.layer, s.at = layer, Range{layer.n, layer.n + size}
	}
	return s
}

func (s *fileSum) Write(p []byte) (int, error) {
	// Look up the digest on the first write. Before that, the tar's writer may still be at the previous file.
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
