package api

import "time"

// KubernetesProtocol carries an operator's connections to the API server of a master (docs/PROTOCOL.md §24).
const KubernetesProtocol = "/muster/kubernetes/1"

// CertificateRequest asks for a certificate that Kubernetes knows an operator by.
type CertificateRequest struct {
	PublicKey []byte `json:"public_key"` // in PKIX's form; the other half stays with who asks
}

// Certificate has Kubernetes know its holder. What the operator's role allows there counts, as long as it does.
type Certificate struct {
	Certificate string    `json:"certificate"` // PEM
	Expires     time.Time `json:"expires"`
	// CA is what the API servers of the cluster prove themselves by, PEM.
	CA string `json:"ca"`
}
