package thirdmember

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/muster-edge/muster/k3s/upstream"
)

// fakeEtcd serves the local etcd's message stream to the third member.
type fakeEtcd struct {
	*httptest.Server
	outgoing chan raftpb.Message
}

func newFakeEtcd(t *testing.T, root string) *fakeEtcd {
	e := &fakeEtcd{outgoing: make(chan raftpb.Message)}
	e.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/raft/stream/message/"+tiebreakerHexID || r.Header.Get("X-Raft-To") != "1" || r.Header.Get("X-Etcd-Cluster-Id") != "abc" {
			http.NotFound(w, r)
			return
		}
		for {
			_ = http.NewResponseController(w).Flush()
			select {
			case <-r.Context().Done():
				return
			case m := <-e.outgoing:
				_, _ = w.Write(frameOf(t, m))
			}
		}
	}))
	e.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return peerTLSConfig(root) }}
	e.StartTLS()
	t.Cleanup(e.Close)
	return e
}

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return listener
}

// writeCertificates writes a peer CA and certificate in K3s's layout.
func writeCertificates(t *testing.T, root string) {
	dir := root + upstream.EtcdTLS
	require.NoError(t, os.MkdirAll(dir, 0o700))
	authority := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	signer := newKey(t, authority, authority, nil, dir+"peer-ca")
	newKey(t, &x509.Certificate{
		SerialNumber: big.NewInt(2), NotAfter: authority.NotAfter, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, authority, signer, dir+"peer-server-client")
}

func newKey(t *testing.T, template, parent *x509.Certificate, signer *ecdsa.PrivateKey, path string) *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	if signer == nil {
		signer = key
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	require.NoError(t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	for suffix, block := range map[string]*pem.Block{
		".crt": {Type: "CERTIFICATE", Bytes: certificate}, ".key": {Type: "PRIVATE KEY", Bytes: private},
	} {
		require.NoError(t, os.WriteFile(path+suffix, pem.EncodeToMemory(block), 0o600))
	}
	return key
}
