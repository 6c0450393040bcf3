package k3s

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"time"

	"github.com/muster-edge/muster/node/k3s/upstream"
)

// CertValidity is that of the certificate by which K3s lets this node speak to the cluster,
// from when it was made. K3s's last a year, and it makes others only when it starts in
// their last months (docs.k3s.io/cli/certificate). Once they have ended nobody is let in
// any more.
type CertValidity struct{ IssuedAt, NotAfter time.Time }

// K3s is restarted when the last sixth of a certificate's life begins, or renewBefore its
// end if that is later: it renews none that lasts for more than 90 days (120 since 2025).
const (
	renewDivisor = 6
	renewBefore  = 60 * 24 * time.Hour
)

// NeedsRenewal tells whether K3s is to start again for another certificate.
func (v CertValidity) NeedsRenewal(now time.Time) bool {
	return !v.NotAfter.IsZero() && now.After(v.NotAfter.Add(-min(v.NotAfter.Sub(v.IssuedAt)/renewDivisor, renewBefore)))
}

// Expired tells whether it has ended.
func (v CertValidity) Expired(now time.Time) bool {
	return !v.NotAfter.IsZero() && now.After(v.NotAfter)
}

// readCertValidity reads it; the zero CertValidity when there is none.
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
	block, _ := pem.Decode(text) // the first is the node's own
	if block == nil {
		return CertValidity{}
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return CertValidity{}
	}
	// K3s dates them all from the birth of the cluster's CA.
	return CertValidity{info.ModTime(), certificate.NotAfter}
}
