package deploy

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	baselinetest.Open(t).JSON("file "+libvirtStateFile, libvirtFiles{})
}
