package bootstage

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
)

func TestTimeoutError_OmitsZeroUnits(t *testing.T) {
	require.EqualError(t, timeoutError("boot", 5*time.Minute), "stage boot timed out after 5m")
}

func TestRun_MarksLayoutCompleteOnlyIfStepsSucceed(t *testing.T) {
	for text, isComplete := range map[string]bool{"p2p: {typo: 1}": true, "stages: {rootfs: [{commands: [exit 1]}]}": false} {
		m := Machine{Sources: config.Sources{Inline: []byte("#cloud-config\n" + text)}, RunDir: t.TempDir()}
		require.Error(t, m.run(t.Context(), "rootfs", m.Runner))
		require.Equal(t, isComplete, exists(filepath.Join(m.RunDir, "layout-complete")), text)
	}
}
