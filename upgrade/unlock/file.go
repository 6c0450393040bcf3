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
	maxFileSize = 1 << 20 // bytes; one with all that it may hold has 0.5 MB
	// maxClients is how many machines a machine answers: as many as a site may have.
	maxClients = 2048
	// maxPeers is how many machines hold a share. One is enough to open the disk, and all fit into one packet.
	maxPeers = 64
)

// lockFile is what lies on the disk, readable by everybody who has it. docs/PROTOCOL.md describes it.
type lockFile struct {
	Version  int          `json:"version"`
	TPM      bool         `json:"tpm"`
	Secrets  sealedObject `json:"secrets"`
	Signer   sealedObject `json:"signer"`
	Identity Identity     `json:"identity"`

	DiskKey    []byte `json:"disk_key"` // encrypted
	DiskKeySum []byte `json:"disk_key_sum"`

	Peers    []peerShare `json:"peers,omitempty"`
	ShareSum []byte      `json:"share_sum,omitempty"`

	Clients []Identity `json:"clients,omitempty"`
	Revoked [][]byte   `json:"revoked,omitempty"` // IDs of those that it answered before, the newest last
}

// peerShare holds the share of this machine.
type peerShare struct {
	Identity
	Share []byte `json:"share"` // sealed to it
}

// readFile returns fs.ErrNotExist, or a *durable.CorruptError.
func readFile(path string) (lockFile, error) {
	text, err := durable.ReadFileLimit(path, maxFileSize)
	if err != nil {
		return lockFile{}, err
	}
	f, err := decodeFile(text)
	if err != nil {
		return lockFile{}, &durable.CorruptError{File: path, Reason: err.Error()}
	}
	return f, nil
}

// decodeFile believes nothing that it can do without: a machine whose entry is damaged is left out later, and does not keep
// the disk from opening.
func decodeFile(text []byte) (lockFile, error) {
	var f lockFile
	d := json.NewDecoder(bytes.NewReader(text))
	if err := d.Decode(&f); err != nil {
		return lockFile{}, err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return lockFile{}, errors.New("something follows its end")
	}
	if f.Version != fileVersion {
		return lockFile{}, fmt.Errorf("version %d is not known", f.Version)
	}
	if len(f.Peers) > maxPeers || len(f.Clients) > maxClients {
		return lockFile{}, errors.New("it has too many machines")
	}
	f.Revoked = slices.DeleteFunc(f.Revoked, func(revoked []byte) bool { return len(revoked) != idSize })
	f.Revoked = f.Revoked[max(0, len(f.Revoked)-maxRevoked):]
	return f, nil
}
