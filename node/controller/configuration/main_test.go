package configuration

import (
	"os"
	"testing"

	"github.com/muster-edge/muster/internal/systemtest"
)

// The controller asks systemctl whether the network stage has finished.
func TestMain(m *testing.M) { os.Exit(systemtest.HideServices(m.Run)) }
