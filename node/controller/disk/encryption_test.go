package disk

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// lockedBy is a disk that is in plaintext if it has no lock.
type lockedBy struct{ lock *api.DiskUnlock }

func (d lockedBy) IsUnencrypted() bool     { return d.lock == nil }
func (d lockedBy) Method() *api.DiskUnlock { return d.lock }

func TestEncryptionMonitor_ReportsReadableDisk(t *testing.T) {
	for _, test := range []struct {
		requested bool
		lock      *api.DiskUnlock
		want      condition.List
	}{
		{false, nil, nil},
		{true, nil, condition.DiskNotEncrypted.New().List()},
		{true, &api.DiskUnlock{}, condition.DiskKeyUnprotected.New().List()},
		{true, &api.DiskUnlock{TPM: true}, nil},
		{true, &api.DiskUnlock{Peers: []string{"a", "b"}}, nil},
	} {
		disk := lockedBy{test.lock}
		result, err := EncryptionMonitor{test.requested, disk, disk}.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		require.Equal(t, test.want, result.Conditions)
	}
}
