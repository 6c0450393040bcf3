package checks

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// fakeHost is a machine with 906 MiB of memory.
type fakeHost struct {
	cpuTime, idleTime uint64
	latency           time.Duration
	usage             Usage
	failing           []string
	free              uint64
	log               string
	booted            time.Time
	err               error

	written  atomic.Uint64
	reserved int64
	delay    time.Duration // of SyncWrite
}

func (h *fakeHost) Reserve(_ string, bytes int64) error {
	h.reserved = bytes
	return nil
}

func (h *fakeHost) SyncWrite(string) (time.Duration, error) {
	time.Sleep(h.delay)
	return h.latency, h.err
}

func (h *fakeHost) IsExhausted(string) bool               { return h.usage.Bytes > 0 && h.usage.FreeBytes == 0 }
func (h *fakeHost) BytesWritten(uint64) (uint64, error)   { return h.written.Load(), nil }
func (h *fakeHost) Usage(string) (Usage, error)           { return h.usage, nil }
func (h *fakeHost) LargestVolume(context.Context) string  { return "shop/db" }
func (h *fakeHost) FailingDisks(context.Context) []string { return h.failing }
func (h *fakeHost) CPUTime() (total, idle uint64)         { return h.cpuTime, h.idleTime }
func (h *fakeHost) Memory() (total, free uint64)          { return 906 << 20, h.free }
func (h *fakeHost) KernelLog() ([]byte, error)            { return []byte(h.log), h.err }
func (h *fakeHost) Uptime() (time.Duration, error)        { return time.Since(h.booted), nil }

func reconcile(t *testing.T, c controller.Reconciler, s *site.Snapshot) condition.List {
	t.Helper()
	result, err := c.Reconcile(t.Context(), s)
	require.NoError(t, err)
	return result.Conditions
}
