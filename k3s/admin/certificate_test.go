package admin

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

// writeCA writes a CA in K3s's file layout.
func writeCA(t *testing.T, path string) *x509.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "k3s-client-ca"}, IsCA: true,
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour * 24),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	private, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	for name, block := range map[string]*pem.Block{
		".crt": {Type: "CERTIFICATE", Bytes: der}, ".key": {Type: "EC PRIVATE KEY", Bytes: private},
	} {
		require.NoError(t, os.WriteFile(path+name, pem.EncodeToMemory(block), 0o600))
	}
	authority, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return authority
}

func TestIssueCertificate_OnlyIdentifiesUserForAnHour(t *testing.T) {
	c := &Cluster{Root: t.TempDir()}
	at := c.Root + upstream.ServerTLS
	require.NoError(t, os.MkdirAll(at, 0o700))
	authority := writeCA(t, at+"client-ca")
	writeCA(t, at+"server-ca")
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)

	certificate, server, expires, err := c.IssueCertificate("12D3KooWanna", key.Public())
	require.NoError(t, err)
	require.WithinDuration(t, time.Now().Add(time.Hour), expires, time.Minute)
	written, err := os.ReadFile(at + "server-ca.crt")
	require.NoError(t, err)
	require.Equal(t, written, server)
	block, _ := pem.Decode(certificate)
	leaf, err := x509.ParseCertificate(block.Bytes)
	require.NoError(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(authority)
	_, err = leaf.Verify(x509.VerifyOptions{Roots: pool, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	require.NoError(t, err)
	// Kubernetes treats each organisation as a group, whose permissions would outlive the role.
	require.Equal(t, "CN=muster:12D3KooWanna", leaf.Subject.String())
	require.False(t, leaf.IsCA)
}
