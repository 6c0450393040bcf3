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

	"github.com/muster-edge/muster/node/k3s/upstream"
)

const (
	// certificateTTL is short, because Kubernetes takes no certificate back. While nothing can be written to the
	// datastore, Allow cannot take a right back either, and what the API servers remember can still be read.
	certificateTTL = time.Hour
	// maxClockSkew is by how much the clocks of two machines may.
	maxClockSkew = 5 * time.Minute
)

// IssueCertificate returns a certificate for the holder of a key, and what the cluster's API servers prove themselves by, both
// as PEM. It says which operator that is, by the ID of the key, and no more: Allow says what a person may. A group in
// the certificate would go on to count after the role has ended. The authority of K3s signs it here: no part of
// Kubernetes has to run for that.
func (c *Cluster) IssueCertificate(id string, key any) (certificate, caPEM []byte, expires time.Time, err error) {
	dir := c.Root + upstream.ServerTLS
	signer, err := tls.LoadX509KeyPair(dir+"client-ca.crt", dir+"client-ca.key")
	if err != nil {
		return nil, nil, expires, fmt.Errorf("sign a certificate for Kubernetes: %w", err)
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
		return nil, nil, expires, fmt.Errorf("sign a certificate for Kubernetes: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), caPEM, expires, nil
}
