package fleet

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestErasure_ShowsAgeOfLastBackup(t *testing.T) {
	e := Erasure{LastBackup: time.Now().Add(-20 * time.Hour)}
	require.Contains(t, e.Describe(), "20h")
}
