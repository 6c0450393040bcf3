package k3s

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

// fakeSystemd has one unit. e2e/systemd tests the same against a real systemd.
type fakeSystemd struct {
	root  string
	unit  map[string]string
	calls []string
	fail  error
}

func newSystemd(t *testing.T) (systemd, *fakeSystemd) {
	f := &fakeSystemd{root: t.TempDir(), unit: map[string]string{
		"LoadState": "not-found", "ActiveState": "inactive", "FragmentPath": "", "NeedDaemonReload": "no", "MainPID": "0",
	}}
	return systemd{f.root, f.systemctl, nil}, f
}

func (f *fakeSystemd) systemctl(_ context.Context, args ...string) (string, error) {
	if args[0] == "show" {
		var output strings.Builder
		for name, value := range f.unit {
			output.WriteString(name + "=" + value + "\n")
		}
		return output.String(), f.fail
	}
	f.calls = append(f.calls, strings.Join(args, " "))
	switch args[0] {
	case "daemon-reload":
		f.unit["LoadState"], f.unit["NeedDaemonReload"] = "loaded", "no"
		if f.unit["FragmentPath"] == "" {
			f.unit["FragmentPath"] = f.root + unitDir + "/k3s.service"
		}
	case "start":
		f.unit["ActiveState"], f.unit["MainPID"] = "activating", strconv.Itoa(os.Getpid())
	case "stop":
		f.unit["ActiveState"], f.unit["MainPID"] = "inactive", "0"
	}
	return "", f.fail
}

func (f *fakeSystemd) path(name string) string { return filepath.Join(f.root, unitDir, name) }

func specWithSpecialChars() unitSpec {
	return unitSpec{
		role: Server, binary: "/usr/bin/k3s", removeBeforeStart: upstream.Passwd, skipIfExists: upstream.EtcdTombstone,
		args: []string{"--disable", "a b", "--x=it's $HOME \"%i\" \\"},
		env:  map[string]string{"HTTP_PROXY": "http://proxy:3128", "QUOTED": "it's $HOME \"%i\" \\ `id`"},
	}
}

func TestSystemd_WritesAndStartsUnit(t *testing.T) {
	s, f := newSystemd(t)
	require.NoError(t, s.start(t.Context(), specWithSpecialChars()))
	require.Equal(t, []string{"daemon-reload", "start --no-block k3s.service"}, f.calls)
	for _, name := range []string{"k3s.service", "k3s.service.d/50-muster.conf", "k3s.service.d/50-muster.env"} {
		text, err := os.ReadFile(f.path(name))
		require.NoError(t, err)
		// The test's directory differs in each run.
		golden(t, "systemd-"+filepath.Base(name),
			[]byte(strings.ReplaceAll(string(text), f.root, "")))
	}
	info, err := os.Stat(f.path("k3s.service.d/50-muster.env"))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm(), "the environment may hold secrets")

	f.calls = nil
	require.NoError(t, s.start(t.Context(), specWithSpecialChars()))
	require.Empty(t, f.calls, "nothing has changed")
}

func TestSystemd_KeepsUnitOfOSImage(t *testing.T) {
	s, f := newSystemd(t)
	f.unit["LoadState"], f.unit["FragmentPath"] = "loaded", "/etc/systemd/system/k3s.service"
	require.NoError(t, s.start(t.Context(), unitSpec{role: Server, binary: "/usr/bin/k3s"}))
	require.NoFileExists(t, f.path("k3s.service"))
	require.FileExists(t, f.path("k3s.service.d/50-muster.conf"))
	require.NoFileExists(t, f.path("k3s.service.d/50-muster.env"))
}

func TestSystemd_CompletesInterruptedReload(t *testing.T) {
	s, f := newSystemd(t)
	require.NoError(t, s.start(t.Context(), specWithSpecialChars()))
	for name, value := range map[string]string{"NeedDaemonReload": "yes", "LoadState": "not-found"} {
		f.calls, f.unit["ActiveState"] = nil, "inactive"
		f.unit[name] = value
		require.NoError(t, s.start(t.Context(), specWithSpecialChars()))
		require.Equal(t, []string{"daemon-reload", "start --no-block k3s.service"}, f.calls, name)
	}
	// A change while K3s runs applies at the next start.
	f.calls = nil
	p := specWithSpecialChars()
	p.env = nil
	require.NoError(t, s.start(t.Context(), p))
	require.Equal(t, []string{"daemon-reload"}, f.calls)
	require.NoFileExists(t, f.path("k3s.service.d/50-muster.env"), "old secrets do not stay")
}

func TestSystemd_StopsOnlyActiveUnit(t *testing.T) {
	s, f := newSystemd(t)
	require.NoError(t, s.stop(t.Context(), Server))
	require.Empty(t, f.calls, "nothing runs")
	require.NoError(t, s.start(t.Context(), specWithSpecialChars()))
	running, err := s.isRunning(t.Context(), Server)
	require.NoError(t, err)
	require.True(t, running)
	require.NoError(t, s.stop(t.Context(), Server))
	running, err = s.isRunning(t.Context(), Server)
	require.NoError(t, err)
	require.False(t, running)
}

// A tombstone written while K3s runs must also block systemd's restarts, which bypass the driver.
func TestSystemd_DoesNotStartRemovedEtcdMember(t *testing.T) {
	m := newMachine(t)
	s := systemd{m.root, m.systemctl, m.journal}
	p := unitSpec{role: Server, binary: filepath.Join(m.bin, "k3s"), skipIfExists: m.path(upstream.EtcdTombstone), removeBeforeStart: m.path(upstream.Passwd)}
	m.write(upstream.Passwd, "old")
	require.NoError(t, s.start(t.Context(), p))
	pid := m.waitStarts(1).PID
	require.NoFileExists(t, p.removeBeforeStart)
	m.write(upstream.Passwd, "what is removed before each start")
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	m.waitStarts(2)
	require.NoFileExists(t, p.removeBeforeStart)
	m.write(upstream.EtcdTombstone, "")
	require.NoError(t, s.stop(t.Context(), Server))
	require.NoError(t, s.start(t.Context(), p))
	require.NoError(t, s.stop(t.Context(), Server))
	require.Len(t, m.starts(), 2)
}

func TestSystemd_ReportsMissingSystemctl(t *testing.T) {
	s, f := newSystemd(t)
	f.fail = errors.New("systemctl: not found")
	require.ErrorContains(t, s.start(t.Context(), specWithSpecialChars()), "start K3s: systemctl: not found")
	require.ErrorContains(t, s.stop(t.Context(), Agent), "stop K3s: systemctl: not found")
	_, err := s.isRunning(t.Context(), Agent)
	require.ErrorContains(t, err, "watch K3s: systemctl: not found")
}
