package k3s

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"time"

	"github.com/muster-edge/muster/k3s/upstream"
)

// CertValidity is the validity period of the node's K3s client certificate. K3s issues certificates for a year and
// renews them only when it starts during their last months (docs.k3s.io/cli/certificate). After they expire, the
// cluster rejects the node.
type CertValidity struct{ IssuedAt, NotAfter time.Time }

// K3s is restarted when the last sixth of a certificate's lifetime begins, or renewBefore its expiry if that is later.
// K3s does not renew a certificate with more than 90 days left (120 since 2025).
const (
	renewDivisor = 6
	renewBefore  = 60 * 24 * time.Hour
)

// NeedsRenewal reports whether K3s must restart to renew the certificate.
func (v CertValidity) NeedsRenewal(now time.Time) bool {
	return !v.NotAfter.IsZero() && now.After(v.NotAfter.Add(-min(v.NotAfter.Sub(v.IssuedAt)/renewDivisor, renewBefore)))
}

// Expired reports whether the certificate has expired.
func (v CertValidity) Expired(now time.Time) bool {
	return !v.NotAfter.IsZero() && now.After(v.NotAfter)
}

// readCertValidity returns the validity of the role's certificate, or the zero value if it cannot be read.
func readCertValidity(root string, role Role) CertValidity {
	path := upstream.AdminCertificate
	if role == Agent {
		path = upstream.KubeletCertificate
	}
	text, err := os.ReadFile(root + path)
	if err != nil {
		return CertValidity{}
	}
	info, err := os.Stat(root + path)
	if err != nil {
		return CertValidity{}
	}
	block, _ := pem.Decode(text) // the leaf comes first
	if block == nil {
		return CertValidity{}
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return CertValidity{}
	}
	// K3s copies NotBefore from the cluster's CA, so use the file's modification time.
	return CertValidity{info.ModTime(), certificate.NotAfter}
}
