package k3s

import (
	"encoding/pem"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestCertValidity_NeedsRenewalInLastMonths(t *testing.T) {
	from := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	l := CertValidity{from, from.AddDate(1, 0, 0)}
	require.False(t, l.NeedsRenewal(from.AddDate(0, 9, 0)))
	require.True(t, l.NeedsRenewal(from.AddDate(0, 11, 0)))
	require.False(t, l.Expired(from.AddDate(0, 11, 0)))
	require.True(t, l.Expired(from.AddDate(1, 0, 1)))
	require.False(t, CertValidity{}.NeedsRenewal(from), "there is none")
	month := CertValidity{from, from.AddDate(0, 0, 30)}
	require.False(t, month.NeedsRenewal(from.AddDate(0, 0, 20)), "whoever wants shorter ones")
	require.True(t, month.NeedsRenewal(from.AddDate(0, 0, 26)))
	restored := CertValidity{from.AddDate(-9, 0, 0), from.AddDate(1, 0, 0)}
	require.False(t, restored.NeedsRenewal(from.AddDate(0, 9, 0)), "K3s would make no other yet")
}

func TestDriver_RestartsK3sToRenewCertificates(t *testing.T) {
	m := newMachine(t)
	require.Zero(t, readCertValidity(m.root, Agent))
	server := httptest.NewUnstartedServer(nil)
	server.StartTLS()
	defer server.Close()
	m.write(upstream.DataDir+"/agent/client-kubelet.crt",
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	require.Equal(t, server.Certificate().NotAfter, readCertValidity(m.root, Agent).NotAfter)
	require.WithinDuration(t, time.Now(), readCertValidity(m.root, Agent).IssuedAt, time.Minute, "whatever it says itself")

	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(1)
	require.NoError(t, d.Apply(t.Context(), with(worker(), func(s *Spec) { s.RenewCerts = true })))
	m.waitStarts(2)
	require.NoError(t, d.Apply(t.Context(), worker()))
	require.Len(t, m.starts(), 2)
	require.NoError(t, d.Stop(t.Context()))
}
