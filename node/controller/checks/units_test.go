package checks

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestUnits_NamesFailedUnits(t *testing.T) {
	dir := t.TempDir()
	systemtest.WriteExecutable(t, filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\neval \"$REPLY_WITH\"\n"))
	t.Setenv("PATH", dir)
	units := &Units{}
	reconcileWith := func(script string) condition.List {
		t.Setenv("REPLY_WITH", script)
		return reconcile(t, units, nil)
	}
	want := condition.List{condition.UnitFailed.New("unit", "logger.service"), condition.UnitFailed.New("unit", "srv.mount")}
	require.Equal(t, want, reconcileWith("echo 'logger.service loaded failed failed Logger'; echo 'srv.mount      loaded failed failed /srv'"))
	require.Equal(t, want, reconcileWith("exit 1"), "no response is no evidence")
	require.Len(t, reconcileWith("for n in 0 1 2 3 4 5 6 7 8 9 10; do echo job@$n.service loaded failed failed; done"), maxFailedUnits)
	require.Empty(t, reconcileWith("true"))
}
