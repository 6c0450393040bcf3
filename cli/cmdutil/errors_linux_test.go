package cmdutil

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/fetch/fetchtest"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestOSError_AddsNoFixedHintToRegistryErrors(t *testing.T) {
	for _, err := range []error{image.ErrDenied, image.ErrUnreachable, image.ErrNoTLS, image.ErrUnknownAuthority} {
		require.EqualError(t, OSError(err), err.Error())
	}
}

func TestOSError_HintsAtTheToolThatIsMissing(t *testing.T) {
	sbin, before := t.TempDir(), systemDirs
	systemDirs = []string{sbin}
	t.Cleanup(func() { systemDirs = before })
	require.NoError(t, os.WriteFile(filepath.Join(sbin, "e2fsck"), nil, 0o755))
	for tool, hint := range map[string]string{
		"mkfs.ext4": "; install e2fsprogs",
		"ssh":       "; install the OpenSSH client",
		"e2fsck":    "; it is installed in " + sbin + ", so add that directory to PATH",
		"virsh":     "",
	} {
		err := &exec.Error{Name: tool, Err: exec.ErrNotFound}
		require.EqualError(t, OSError(fmt.Errorf("run: %w", err)), "run: "+err.Error()+hint)
	}
}

func TestOSError_ReportsClockSkew(t *testing.T) {
	registry := fetchtest.NewServer(t, 2200).Listener.Addr().String()
	source, err := image.Parse("oci:" + registry + "/box:v1")
	require.NoError(t, err)
	_, err = source.Open(t.Context(), image.Options{Cache: t.TempDir()})
	require.ErrorContains(t, OSError(err), "; the server's certificate is not valid until 2200-01-01 00:00 UTC")
}

func TestHandleError_StripsControlCharacters(t *testing.T) {
	var resp strings.Builder
	require.Equal(t, api.ExitFailed, HandleError(errors.New("unpack usr/\x1b[2Jx\nrun it again"), &resp))
	require.Equal(t, "muster: unpack usr/[2Jx\nrun it again\n", resp.String())
	require.Equal(t, "home/[2Jx: it is hidden", contract.Note{Path: "home/\x1b[2Jx", Reason: "it is hidden"}.String())
}
