package screen

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

type fakeMachine struct {
	hangs, isOffline atomic.Bool
	queries          atomic.Int32
	text             atomic.Value
}

func (m *fakeMachine) AgentStatus(ctx context.Context) (api.Status, error) {
	if m.hangs.Load() {
		<-ctx.Done()
	}
	status := *healthyState().Agent
	if m.isOffline.Load() {
		status.Relay = api.RelayUnreachable
	}
	return status, ctx.Err()
}

func (*fakeMachine) Rescue() (Absence, api.RelayState) { return AgentSilent, "" }
func (*fakeMachine) Network() Network                  { return healthyState().Network }

func (m *fakeMachine) Resolves(ctx context.Context) bool {
	if m.queries.Add(1); m.isOffline.Load() {
		<-ctx.Done()
	}
	return ctx.Err() == nil
}

func (m *fakeMachine) Show(_ context.Context, text string) error {
	m.text.Store(text)
	return nil
}

func (m *fakeMachine) start(t *testing.T) {
	s := Service{Machine: m, Display: m, Heartbeat: func() {}}
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, s.Run(t.Context())) })
	t.Cleanup(running.Wait)
}

func (m *fakeMachine) screenAfter(d time.Duration) any {
	time.Sleep(d)
	synctest.Wait()
	return m.text.Load()
}

func TestService_ReportsHungAgentAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m fakeMachine
		m.start(t)
		require.Contains(t, m.screenAfter(0), healthy.state.text)
		m.hangs.Store(true)
		require.Contains(t, m.screenAfter(interval+probeTimeout), absences[AgentSilent].problem)
		require.Contains(t, m.screenAfter(0), "berlin")
		m.hangs.Store(false)
		require.Contains(t, m.screenAfter(interval), healthy.state.text)
	})
}

func TestService_ReportsAgentThatNeverStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m fakeMachine
		m.hangs.Store(true)
		m.start(t)
		require.Contains(t, m.screenAfter(time.Minute), starting.state.text)
		require.Contains(t, m.screenAfter(bootTime), absences[AgentSilent].problem)
	})
}

func TestService_QueriesDNSRarelyUntilRelayFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m fakeMachine
		m.start(t)
		require.Contains(t, m.screenAfter(time.Hour), healthy.state.text)
		require.EqualValues(t, 1+time.Hour/dnsInterval, m.queries.Load())
		m.isOffline.Store(true)
		require.Contains(t, m.screenAfter(interval+probeTimeout), noInternet.problem)
	})
}
