package api

import "time"

// KubernetesProtocol carries a user's connections to a master's API server (docs/reference/protocol.md §24).
const KubernetesProtocol = "/muster/kubernetes/1"

// CertificateRequest requests a Kubernetes client certificate for the calling user.
type CertificateRequest struct {
	PublicKey []byte `json:"public_key"` // PKIX; the private key stays with the caller
}

// Certificate authenticates a user to Kubernetes. Permissions follow the user's current role.
type Certificate struct {
	Certificate string    `json:"certificate"` // PEM
	Expires     time.Time `json:"expires"`
	// CA is the PEM certificate that verifies the cluster's API servers.
	CA string `json:"ca"`
}

// OutOfServiceRequest declares that a node is powered off.
type OutOfServiceRequest struct {
	// Node is a peer ID or a host name.
	Node string `json:"node"`
	// Confirm applies the declaration. Without it, the request is only checked.
	Confirm bool `json:"confirm,omitempty"`
}

func (r OutOfServiceRequest) auditTarget() string { return r.Node }
func (r OutOfServiceRequest) isDryRun() bool      { return !r.Confirm }

// OutOfService describes a node that is, or would be, out of service.
type OutOfService struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	// Pods are the stateful pods that Kubernetes force-deletes, as NAMESPACE/NAME.
	Pods []string `json:"pods,omitempty"`
	// Volumes are the claims of the node's local volumes, which stay unavailable.
	Volumes []string `json:"volumes,omitempty"`
	Done    bool     `json:"done"`
}
