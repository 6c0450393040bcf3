package cmdutil

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPromptWord_RequiresExactWord(t *testing.T) {
	for resp, want := range map[string]bool{
		"/dev/sda\n": true, "/dev/sda": true, "": false, "y\n": false, "yes\n": false, "/dev/sdb\n": false,
	} {
		got, err := PromptWord(t.Context(), strings.NewReader(resp), &bytes.Buffer{}, "/dev/sda")
		require.NoError(t, err)
		require.Equal(t, want, got, "%q", resp)
	}
}

func TestPromptWord_ReturnsOnInterrupt(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	silent, w := io.Pipe()
	t.Cleanup(func() { require.NoError(t, w.Close()) })
	_, err := PromptWord(ctx, silent, &bytes.Buffer{}, "reset")
	require.ErrorIs(t, err, context.Canceled)
}
