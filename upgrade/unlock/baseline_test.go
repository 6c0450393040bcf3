package unlock

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file unlock.json", lockFile{})
	b.JSON("file reset.json", lockFile{})
	b.JSON("witness key", helperKey{})
	b.Frozen("message", message{kind: 2, from: id{3}, sessionKey: [32]byte{4}, body: []byte{5}}.encode())
}
