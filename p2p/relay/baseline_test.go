package relay

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("challenge", challenge{})
	b.JSON("hello", hello{})
	b.JSON("reply", reply{})
	b.JSON("file muster-relay.json", Installation{})
	b.JSON("file "+stateFile, state{})
}
