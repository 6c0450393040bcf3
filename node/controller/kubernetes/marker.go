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

// DataMarkerFile, in the state directory, says which cluster epoch the Kubernetes
// data on this disk is of. It is written before K3s is first started in an
// epoch, and outlives the data.
const DataMarkerFile = "cluster.json"

// DataVersion says what the Kubernetes data on a disk is of.
type DataMarker struct {
	Epoch int `json:"epoch"`
	// RoleGeneration is what the node was then (roles.RoleGeneration).
	RoleGeneration int `json:"role_generation,omitempty"`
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
func (m DataMarker) Data() roles.DataVersion {
	return roles.DataVersion{Epoch: m.Epoch, RoleGeneration: m.RoleGeneration}
}

// SameData tells whether both are of the same data, wherever it is.
func (m DataMarker) SameData(o DataMarker) bool {
	sameHistory := m.Data() == o.Data() && m.Generation == o.Generation && m.Restored == o.Restored
	return sameHistory && m.Server == o.Server && m.Etcd == o.Etcd
}

// ReadDataMarker returns what the Kubernetes data on this disk is of: epoch 0 when K3s
// was never started here. A note that cannot be read is an error: to take it for
// none would start K3s on another cluster's data.
func ReadDataMarker(path string) (DataMarker, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return DataMarker{}, nil
	}
	var marker DataMarker
	if err == nil {
		err = json.Unmarshal(text, &marker)
	}
	if err != nil {
		return DataMarker{}, fmt.Errorf("read which cluster epoch this node's data is of: %w", err)
	}
	return marker, nil
}

// WriteDataMarker says that whatever Kubernetes writes from now on is of that.
func WriteDataMarker(path string, marker DataMarker) error {
	existing, err := ReadDataMarker(path)
	if err != nil || (existing.SameData(marker) && existing.Address == marker.Address) {
		return err
	}
	if err := durable.WriteJSON(path, marker); err != nil {
		return fmt.Errorf("note cluster epoch %d: %w", marker.Epoch, err)
	}
	return nil
}
