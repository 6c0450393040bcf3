package systemtest

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteExecutable_RunsWhileOtherProcessesStart(t *testing.T) {
	KeepForking(t)
	dir := t.TempDir()
	for i := range 100 {
		path := filepath.Join(dir, strconv.Itoa(i))
		WriteExecutable(t, path, []byte("#!/bin/sh\n"))
		require.NoError(t, exec.Command(path).Run())
	}
}
