package cli

import (
	"os"
	"testing"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestMain(m *testing.M) {
	systemtest.RaiseParallelism()
	os.Exit(systemtest.HideServices(m.Run))
}
