package shutdown

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("protocol "+string(Protocol)+" order", order{})
	b.JSON("protocol "+string(Protocol)+" report", report{})
	b.JSON("file shutdown.json", marker{})
}
