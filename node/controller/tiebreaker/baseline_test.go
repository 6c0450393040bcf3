package tiebreaker

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file witness-address.json", locatorState{})
	b.JSON("file "+proxyConfigFile, proxyConfig{})
}
