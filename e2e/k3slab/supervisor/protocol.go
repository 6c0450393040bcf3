// Package supervisor implements both sides of the protocol that K3s serves on the Kubernetes API's port. It provides
// the cluster's CA, bootstrap data, the datastore's members and kubelet certificates.
//
// Paths and messages were not verified against K3s, so tests must not assert on a message that only this package
// defines.
package supervisor

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
)

const (
	pathPing       = "/ping"
	pathCACerts    = "/cacerts"
	pathBootstrap  = "/v1-k3s/server-bootstrap"
	pathConfig     = "/v1-k3s/config"
	pathAPIServers = "/v1-k3s/apiservers"
	pathReadyz     = "/v1-k3s/readyz"
	pathClientCA   = "/v1-k3s/client-ca.crt"
	pathMembers    = "/db/info"

	headerNodeName     = "K3s-Node-Name"
	headerNodePassword = "K3s-Node-Password"
	headerNodeIP       = "K3s-Node-IP"

	maxBody = 4 << 20
)

// Certificates that a node requests: two for the kubelet, one for kube-proxy, and one for flannel, which K3s runs under
// its controller's identity.
const (
	ClientCertificate     = "client-kubelet"
	ServingCertificate    = "serving-kubelet"
	ProxyCertificate      = "client-kube-proxy"
	ControllerCertificate = "client-k3s-controller"
)

func pathCertificate(kind string) string { return "/v1-k3s/" + kind + ".crt" }

// Member is a datastore member as reported by /db/info.
type Member struct {
	ID         uint64   `json:"id"`
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
	Learner    bool     `json:"isLearner"`
}

// Config is the part of K3s' cluster configuration that agents read.
type Config struct {
	ClusterIPRange string
	ServiceIPRange string
	ClusterDNS     string
	ClusterDomain  string
	FlannelBackend string
	DisableCCM     bool
}

var (
	// ErrRejected means that the server refused the request. Retrying with the same token and server cannot help.
	ErrRejected = errors.New("rejected")
	// ErrDatastoreDisabled means that a server has no datastore to join.
	ErrDatastoreDisabled = errors.New("etcd datastore disabled")
)

// status is a Kubernetes Status object.
type status struct {
	Kind       string `json:"kind"`
	APIVersion string `json:"apiVersion"`
	Status     string `json:"status"`
	Message    string `json:"message"`
	Reason     string `json:"reason"`
	Code       int    `json:"code"`
}

// WriteStatus writes an error response in the API server's format.
func WriteStatus(w http.ResponseWriter, code int, message string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	// This fails only if the client has disconnected.
	_ = json.NewEncoder(w).Encode(status{
		Kind: "Status", APIVersion: "v1", Status: "Failure", Message: message, Code: code,
		Reason: strings.ReplaceAll(http.StatusText(code), " ", ""),
	})
}
