package webhook

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file notifications.json", []notification{})
	b.JSON("payload", payload{})
}
