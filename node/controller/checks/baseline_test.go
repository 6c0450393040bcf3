package checks

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/node/health"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("protocol "+string(Protocol)+" report", health.Report{})
	b.JSON("protocol "+string(Protocol)+" evaluation", health.Evaluation{})
}
