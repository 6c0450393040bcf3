package founding

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+stateFile, diskState{})
	b.JSON("protocol "+string(genesisProtocol), message{})
}
