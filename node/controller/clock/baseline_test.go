package clock

import (
	"path/filepath"
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	baselinetest.Open(t).JSON("file "+filepath.Base(stateFile), state{})
}
