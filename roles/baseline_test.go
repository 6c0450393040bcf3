package roles

import (
	"encoding/json"
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	for _, kind := range recordKinds {
		value := kind.recordHandler.(interface{ zero() any }).zero()
		if _, isOpaque := value.(json.RawMessage); !isOpaque { // package ledger has their types
			b.JSON("record "+kind.key, value)
		}
	}
}

func (handler[T]) zero() any { return *new(T) }
