package unlock

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	fileVersion = 1
	maxFile     = 1 << 20 // bytes; one with all that it may hold has 0.5 MB
	// maxAnswered is how many machines a machine answers: as many as a site may have.
	maxAnswered = 2048
	// maxNeighbours is how many machines hold a share. One is enough to open the disk, and all fit into one packet.
	maxNeighbours = 64
)

// file is what lies on the disk, readable by everybody who has it. docs/PROTOCOL.md describes it.
type file struct {
	Version  int      `json:"version"`
	TPM      bool     `json:"tpm"`
	Secrets  object   `json:"secrets"`
	Signer   object   `json:"signer"`
	Identity Identity `json:"identity"`

	DiskKey    []byte `json:"disk_key"` // encrypted
	DiskKeySum []byte `json:"disk_key_sum"`

	Neighbours []neighbour `json:"neighbours,omitempty"`
	ShareSum   []byte      `json:"share_sum,omitempty"`

	Answered []Identity `json:"answered,omitempty"`
	Dropped  [][]byte   `json:"dropped,omitempty"` // IDs of those that it answered before, the newest last
}

// neighbour holds the share of this machine.
type neighbour struct {
	Identity
	Share []byte `json:"share"` // sealed to it
}

// readFile returns fs.ErrNotExist, or a *durable.CorruptError.
func readFile(path string) (file, error) {
	text, err := durable.ReadBounded(path, maxFile)
	if err != nil {
		return file{}, err
	}
	f, err := decodeFile(text)
	if err != nil {
		return file{}, &durable.CorruptError{File: path, Reason: err.Error()}
	}
	return f, nil
}

// decodeFile believes nothing that it can do without: a machine whose entry is damaged is left out later, and does not keep
// the disk from opening.
func decodeFile(text []byte) (file, error) {
	var f file
	d := json.NewDecoder(bytes.NewReader(text))
	if err := d.Decode(&f); err != nil {
		return file{}, err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return file{}, errors.New("something follows its end")
	}
	if f.Version != fileVersion {
		return file{}, fmt.Errorf("version %d is not known", f.Version)
	}
	if len(f.Neighbours) > maxNeighbours || len(f.Answered) > maxAnswered {
		return file{}, errors.New("it has too many machines")
	}
	f.Dropped = slices.DeleteFunc(f.Dropped, func(dropped []byte) bool { return len(dropped) != idSize })
	f.Dropped = f.Dropped[max(0, len(f.Dropped)-maxDropped):]
	return f, nil
}
