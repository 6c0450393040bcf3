package disk

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

type partition struct{ isPlaintext bool }

func (p partition) IsUnencrypted() bool { return p.isPlaintext }

func TestEncryptionMonitor_ReportsReadableDisk(t *testing.T) {
	for _, test := range []struct {
		requested, isPlaintext bool
		want                   condition.List
	}{
		{false, true, nil},
		{true, true, condition.DiskNotEncrypted.New().List()},
		{true, false, nil},
	} {
		result, err := EncryptionMonitor{test.requested, partition{test.isPlaintext}}.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		require.Equal(t, test.want, result.Conditions)
	}
}
