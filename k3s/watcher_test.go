package k3s

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestWatcher_DiscardsObservationsAfterRestart(t *testing.T) {
	w, now := &watcher{wake: make(chan struct{}, 1)}, time.Now()
	spec := Spec{Role: Server, NodeName: "n1", ServerURL: "https://10.1.0.2:6443"}
	_, _, serves := w.progress(spec.joinTarget(), now)
	require.True(t, serves, "a server that nobody has asked yet may serve")
	w.setApplied(spec, false, joinState{}, State{RestartReason: condition.K3sCertificatesExpiring.New()})
	require.Equal(t, condition.K3sCertificatesExpiring.New(), w.State().RestartReason)
	_, _, serves = w.progress(spec.joinTarget(), now.Add(unresponsiveTimeout))
	require.False(t, serves)

	w.registered = registration{registered: true, missingSince: now}
	_, lost, _ := w.progress(spec.joinTarget(), now.Add(nodeMissingTimeout))
	require.True(t, lost)
	<-w.wake
	generation := w.generation
	w.setApplied(spec, true, joinState{}, State{}) // K3s restarts
	require.NotEmpty(t, w.wake, "it is looked at soon")
	_, lost, _ = w.progress(spec.joinTarget(), now.Add(nodeMissingTimeout))
	require.False(t, lost)
	require.NotEqual(t, generation, w.generation, "who looks just now has seen the one before")
	require.Empty(t, w.State())
}

func TestStartingInterval_GrowsOnSlowMachine(t *testing.T) {
	require.Equal(t, startingPollInterval, startingInterval(20*time.Millisecond))
	require.Equal(t, 5*time.Second, startingInterval(500*time.Millisecond))
	require.Equal(t, readyPollInterval, startingInterval(time.Minute))
}
