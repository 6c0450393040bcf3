package trial

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("secret configuration", Document{})
	b.JSON("file "+stateFile, State{})
	b.JSON("file "+startFile, startRecord{})
}
