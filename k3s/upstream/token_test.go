package upstream

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

type testCA struct {
	certificate *x509.Certificate
	key         ed25519.PrivateKey
	pem         []byte
}

// newCA returns a CA that parent has signed, or a self-signed one if parent is nil. It is valid from tomorrow.
func newCA(t testing.TB, name string, parent *testCA) *testCA {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		NotBefore: time.Now().AddDate(0, 0, 1), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	if parent == nil {
		parent = &testCA{certificate: template, key: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.certificate, public, parent.key)
	require.NoError(t, err)
	certificate, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &testCA{certificate, key, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})}
}

func TestCAHash_HashesFileOrRootOfChain(t *testing.T) {
	root, other := newCA(t, "root", nil), newCA(t, "other", nil)
	intermediate := newCA(t, "intermediate", root)
	server := newCA(t, "server", intermediate)
	unrelated := slices.Concat(server.pem, other.pem)
	for name, c := range map[string]struct{ bundle, hashed []byte }{
		"self-signed":      {root.pem, root.pem},
		"chain":            {slices.Concat(server.pem, intermediate.pem, root.pem), root.certificate.Raw},
		"chain, two roots": {slices.Concat(server.pem, other.pem, root.pem, intermediate.pem), root.certificate.Raw},
		"no chain":         {unrelated, unrelated},
	} {
		require.Equal(t, fmt.Sprintf("%x", sha256.Sum256(c.hashed)), CAHash(c.bundle), name)
	}
}

func FuzzCAHash(f *testing.F) {
	root := newCA(f, "root", nil)
	f.Add(slices.Concat(newCA(f, "server", root).pem, root.pem))
	f.Fuzz(func(t *testing.T, bundle []byte) { require.Len(t, CAHash(bundle), 2*sha256.Size) })
}

func TestServerPassword_AcceptsPlainAndSecureTokens(t *testing.T) {
	for _, caHash := range []string{"", CAHash(nil)} {
		require.Equal(t, "secret", ServerPassword(SecureToken(caHash, ServerUser, "secret")+"\n"))
	}
}
