package diskcrypt

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/unlock"
)

// A scale on the serial console sends lines all the time, and sometimes the byte for end of file.
func TestUnlock_IgnoresDeviceOnConsole(t *testing.T) {
	scale, port, err := pty.Open()
	require.NoError(t, err)
	defer scale.Close()
	defer port.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	k := newKeys(t.TempDir())
	k.consoles, k.promptDelay = []string{port.Name()}, 0
	k.openTPM = func() (*unlock.TPM, error) { return nil, errors.New("no TPM") }
	rejected := 0
	k.Notify = func(text string) {
		line := "12.5 kg\r"
		if strings.HasPrefix(text, ErrWrongKey.Error()) { // the terminal is being read
			line = "\x04" + line
			if rejected++; rejected == 10 {
				cancel()
			}
		}
		_, err := io.WriteString(scale, line)
		require.NoError(t, err)
	}
	err = k.unlock(ctx, "/oem", func(context.Context, []byte) error { return errors.New("noise was tried as a key") })
	require.ErrorIs(t, err, context.Canceled)
}
