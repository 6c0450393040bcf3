package kubernetes

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/roles"
)

// NoteFile, in the state directory, says which cluster epoch the Kubernetes
// data on this disk is of. It is written before K3s is first started in an
// epoch, and outlives the data.
const NoteFile = "cluster.json"

// Note says what the Kubernetes data on a disk is of.
type Note struct {
	Epoch int `json:"epoch"`
	// Tenure is what the node was then (roles.RoleGeneration).
	Tenure int `json:"tenure,omitempty"`
	// Generation of the ledger in which K3s was last started.
	Generation uint64 `json:"generation,omitempty"`
	// Site is set when the node leaves a site that has ended: whatever is here of Kubernetes is that one's.
	Site string `json:"site,omitempty"`
	// Server says that the data is a server's.
	Server bool `json:"server,omitempty"`
	// Restored is the last restore (roles.Restore.N) that the data has been through.
	Restored int64 `json:"restored,omitempty"`
	// Etcd says, of an agent's data, that the cluster's were in etcd.
	Etcd bool `json:"etcd,omitempty"`
	// Address that Kubernetes knows this node by, once it has been Ready under it.
	Address netip.Addr `json:"address,omitzero"`
}

// Data is what the planners compare.
func (n Note) Data() roles.DataMarker {
	return roles.DataMarker{Epoch: n.Epoch, RoleGeneration: n.Tenure}
}

// Same tells whether both are of the same data, wherever it is.
func (n Note) Same(o Note) bool {
	return n.Data() == o.Data() && n.Generation == o.Generation && n.Restored == o.Restored && n.Server == o.Server &&
		n.Etcd == o.Etcd
}

// ReadNote returns what the Kubernetes data on this disk is of: epoch 0 when K3s
// was never started here. A note that cannot be read is an error: to take it for
// none would start K3s on another cluster's data.
func ReadNote(path string) (Note, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Note{}, nil
	}
	var note Note
	if err == nil {
		err = json.Unmarshal(text, &note)
	}
	if err != nil {
		return Note{}, fmt.Errorf("read which cluster epoch this node's data is of: %w", err)
	}
	return note, nil
}

// KeepNote says that whatever Kubernetes writes from now on is of that.
func KeepNote(path string, note Note) error {
	if noted, err := ReadNote(path); err != nil || noted.Same(note) && noted.Address == note.Address {
		return err
	}
	if err := durable.WriteJSON(path, note); err != nil {
		return fmt.Errorf("note cluster epoch %d: %w", note.Epoch, err)
	}
	return nil
}
