package netboot

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+WindowFile, windowState{})
	b.JSON("file "+ReceiptFile, receipt{})
	b.JSON("POST /configuration", configRequest{})
	b.JSON("POST /written", restartReport{})
	b.JSON("POST /installed", statusReport{})
}
