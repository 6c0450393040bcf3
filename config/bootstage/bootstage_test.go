package bootstage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimeoutError_OmitsZeroUnits(t *testing.T) {
	require.EqualError(t, timeoutError("boot", 5*time.Minute), "stage boot timed out after 5m")
}
