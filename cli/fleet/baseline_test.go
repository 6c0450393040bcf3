package fleet

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("token record", tokenRecord{})
	b.JSON("health before a revision", health{})
}
