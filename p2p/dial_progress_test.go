package p2p

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestDialProgress_HoldsFallbacksDuringAdmissionOverQUIC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials pendingDials
		progress, end := dials.begin("a")
		require.NoError(t, dials.get("a").waitForQUIC(t.Context()), "QUIC has not responded")
		require.NoError(t, progress.lock(t.Context()))

		fallback := make(chan error, 1)
		go func() { fallback <- dials.get("a").waitForQUIC(t.Context()) }()
		synctest.Wait()
		require.Empty(t, fallback)
		progress.unlock() // the admission failed
		require.NoError(t, <-fallback)

		require.NoError(t, progress.lock(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // the admission succeeded
		require.ErrorIs(t, dials.get("a").waitForQUIC(ctx), context.Canceled)
		end()
		require.NoError(t, dials.get("a").waitForQUIC(t.Context()), "a later attempt starts afresh")
	})
}

func TestDialProgress_ReleasesFallbacksAfterOneFailedAdmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		progress := newDialProgress()
		require.NoError(t, progress.lock(t.Context()))
		secondQUIC, fallback := make(chan error, 1), make(chan error, 1)
		go func() { secondQUIC <- progress.lock(t.Context()) }()
		synctest.Wait()
		go func() { fallback <- progress.waitForQUIC(t.Context()) }()
		synctest.Wait()
		require.Empty(t, fallback)

		progress.fail()
		require.NoError(t, <-secondQUIC)
		require.NoError(t, <-fallback)
		require.NoError(t, progress.waitForQUIC(t.Context()), "a relay is dialled later")
		progress.fail()
	})
}
