package admin

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"time"

	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	// certificateTTL is short because Kubernetes cannot revoke certificates. While the datastore rejects writes,
	// SyncRBAC cannot revoke permissions either, and the API servers still serve reads from their caches.
	certificateTTL = time.Hour
	// maxClockSkew is the tolerated clock difference between two machines.
	maxClockSkew = 5 * time.Minute
)

// IssueCertificate returns a client certificate for key and the CA of the cluster's API servers, both as PEM. The
// certificate only identifies the user by key ID; SyncRBAC grants the permissions. It has no group, because a group
// would stay valid after the user lost the role. It is signed locally with K3s's client CA, so Kubernetes need not be
// running.
func (c *Cluster) IssueCertificate(id string, key any) (certificate, caPEM []byte, expires time.Time, err error) {
	dir := c.Root + upstream.ServerTLS
	signer, err := tls.LoadX509KeyPair(dir+"client-ca.crt", dir+"client-ca.key")
	if err != nil {
		return nil, nil, expires, fmt.Errorf("sign a Kubernetes client certificate: %w", err)
	}
	if caPEM, err = os.ReadFile(dir + "server-ca.crt"); err != nil {
		return nil, nil, expires, err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 128))
	if err != nil {
		return nil, nil, expires, err
	}
	now := time.Now()
	expires = now.Add(certificateTTL).Truncate(time.Second)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: kubeUserName(id)},
		NotBefore: now.Add(-maxClockSkew), NotAfter: expires,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, signer.Leaf, key, signer.PrivateKey)
	if err != nil {
		return nil, nil, expires, fmt.Errorf("sign a Kubernetes client certificate: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), caPEM, expires, nil
}
