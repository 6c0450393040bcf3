package k3s

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestCrashLoop_KeepsOneConditionUntilHealthy(t *testing.T) {
	at, e := time.Now(), crashLoop{}
	starting := State{Running: true, Unready: condition.K3sStarting.New()}
	healthy := State{Running: true, Serving: true, NodeReady: true}
	const exit = "kubelet exited: no such plugin"
	see := func(now State, restarts int, later time.Duration) State {
		at = at.Add(later)
		now, e = e.observe(now, Server, restarts, at, func() string { return exit })
		return now
	}
	require.Equal(t, starting, see(starting, 7, 0), "an earlier agent saw those ends")
	require.Equal(t, healthy, see(healthy, 8, time.Second), "it may end once")
	require.Equal(t, condition.K3sExited.New("error", exit, "unit", "k3s"), see(starting, 8, time.Second).Unready)
	failing := see(starting, 9, time.Second)
	require.True(t, failing.CrashLooping)
	require.Equal(t, condition.K3sCrashLooping.New("count", 2, "error", exit, "args_key", "k3s.args", "unit", "k3s"),
		failing.Unready)
	for _, now := range []State{{Unready: condition.K3sNotRunning.New("unit", "k3s")}, healthy, starting, healthy} {
		now = see(now, 9, healthyPeriod-time.Second)
		require.False(t, now.Serving || now.NodeReady)
		require.Equal(t, failing.Unready, now.Unready)
	}
	require.Equal(t, healthy, see(healthy, 9, healthyPeriod))
	require.Equal(t, healthy, see(healthy, 0, time.Second), "somebody has started the unit")

	require.Equal(t, healthy, see(healthy, 1, time.Second))
	require.True(t, see(healthy, 2, time.Second).CrashLooping)
	noCNI := State{Running: true, Serving: true, Unready: condition.TypeKubernetesNotReady.Pending("Node {name} is not Ready: {reason}.", "name", "n1", "reason", "no CNI")}
	require.True(t, see(noCNI, 2, crashLoopResetPeriod-time.Second).CrashLooping)
	require.Equal(t, noCNI, see(noCNI, 2, time.Second), "it runs on, and serves")
}

func TestRedactedExitReason_ReturnsLastReason(t *testing.T) {
	for log, want := range map[string]string{
		"": "",
		`time="2026-12-22T10:00:00Z" level=fatal msg="flag provided but not defined: -kublet-arg"`: "flag provided but not defined: -kublet-arg",
		`time="2026-12-22T10:00:00Z" level=error msg="kubelet exited: invalid argument \"many\" for \"--max-pods\""
time="2026-12-22T10:00:01Z" level=error msg="Sending HTTP 503 response"
time="2026-12-22T10:00:05Z" level=info msg="Starting k3s v1.36.3+k3s1"
I1222 10:00:05 what Kubernetes says`: `kubelet exited: invalid argument "many" for "--max-pods"`,
		`time=2026-12-22T10:00:00Z level=fatal msg="connect postgres://k3s:S3/cret@db:5432/k3s by K10ab::server:S3cret"`: "connect …db:5432/k3s by …",
	} {
		require.Equal(t, want, redactedExitReason(log))
	}
}

func TestRedactedExitReason_OmitsSecretValues(t *testing.T) {
	log := `time=now level=fatal msg="postgres://db/k3s?password=S3cret with --etcd-s3-secret-key=S3cret"`
	require.Equal(t, "postgres://db/k3s?… with …", redactedExitReason(log))
}

func TestSystemd_ReportsRestartsAndExitReason(t *testing.T) {
	s, f := newSystemd(t)
	f.unit["MainPID"], f.unit["NRestarts"] = "7", "3"
	s.journal = func(_ context.Context, unit string) (string, error) {
		return "time=now level=fatal msg=" + unit, nil
	}
	pid, restarts, err := s.status(t.Context(), Agent)
	require.NoError(t, err)
	require.Equal(t, 7, pid)
	require.Equal(t, 3, restarts)
	require.Equal(t, "k3s-agent.service", s.exitReason(t.Context(), Agent))
}

func TestCrashLoop_OneExitDoesNotHideMissingCNI(t *testing.T) {
	waiting := State{Running: true, Serving: true, Unready: condition.CNIMissing.New()}
	for exits, want := range map[int]bool{1: true, 2: false} {
		state, _ := crashLoop{initialized: true}.observe(waiting, Server, exits, time.Now(), func() string { return "" })
		require.Equal(t, want, state.LacksOnlyCNI(), "%d exits", exits)
	}
}
