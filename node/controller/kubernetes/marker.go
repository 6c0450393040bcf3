package kubernetes

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/roles"
)

// DataMarkerFile, in the state directory, stores the [DataMarker]. It is written before K3s first starts in an epoch,
// and outlives the data.
const DataMarkerFile = "cluster.json"

// DataMarker records the cluster and role that the Kubernetes data on a disk belongs to.
type DataMarker struct {
	Epoch int `json:"epoch"`
	// RoleGeneration is the node's role generation for this data (see roles.RoleGeneration).
	RoleGeneration int `json:"role_generation,omitempty"`
	// Generation is the ledger generation in which K3s was last started.
	Generation uint64 `json:"generation,omitempty"`
	// Site is set when the node leaves a site that was merged into another. It identifies the old site, to which all
	// local Kubernetes data belongs.
	Site string `json:"site,omitempty"`
	// Server is set if the data is a server's.
	Server bool `json:"server,omitempty"`
	// Restored is the last restore (roles.Restore.N) that was applied to the data.
	Restored int64 `json:"restored,omitempty"`
	// Etcd is set for an agent's data if the cluster's datastore was etcd.
	Etcd bool `json:"etcd,omitempty"`
	// Address is the node's Kubernetes address, once it has been Ready with it.
	Address netip.Addr `json:"address,omitzero"`
}

// Data returns the part of the marker that the planners compare.
func (m DataMarker) Data() roles.DataVersion {
	return roles.DataVersion{Epoch: m.Epoch, RoleGeneration: m.RoleGeneration}
}

// SameData reports whether both markers describe the same data, ignoring the address and the site.
func (m DataMarker) SameData(o DataMarker) bool {
	sameHistory := m.Data() == o.Data() && m.Generation == o.Generation && m.Restored == o.Restored
	return sameHistory && m.Server == o.Server && m.Etcd == o.Etcd
}

// ReadDataMarker reads the marker at path. Its epoch is 0 if K3s was never started here. An unreadable marker is an
// error, because treating it as absent could start K3s on another cluster's data.
func ReadDataMarker(path string) (DataMarker, error) {
	var marker DataMarker
	if err := durable.ReadJSON(path, &marker); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return DataMarker{}, fmt.Errorf("read the Kubernetes data marker: %w", err)
	}
	return marker, nil
}

// WriteDataMarker persists the marker for all data that Kubernetes writes from now on.
func WriteDataMarker(path string, marker DataMarker) error {
	existing, err := ReadDataMarker(path)
	if err != nil || (existing.SameData(marker) && existing.Address == marker.Address) {
		return err
	}
	if err := marker.save(path); err != nil {
		return fmt.Errorf("record cluster epoch %d: %w", marker.Epoch, err)
	}
	return nil
}

func (m DataMarker) save(path string) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return repair.SpareOf(path).Write(text)
}
