package commands

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/controller/merge"
)

// Cluster is the Kubernetes operations that commands use. *admin.Cluster implements it.
type Cluster interface {
	merge.Cluster
	coordinator.VolumeLister
	coordinator.StorageLister
	// OwnVolumes names the local volumes of this node, and reports whether the list may be incomplete.
	OwnVolumes(ctx context.Context, node string) (names []string, mayHaveMore bool)
	// UnmanagedMetadata returns the taints and labels that a Node would lose if it were recreated. They are untrusted.
	UnmanagedMetadata(ctx context.Context, node string) ([]string, error)
	// SaveEtcd writes an online snapshot of the local etcd.
	SaveEtcd(context.Context, io.Writer) error
	// IssueCertificate returns a client certificate that binds key to the user with this ID, and the CA of the API
	// servers.
	IssueCertificate(id string, key any) (certificate, authority []byte, expires time.Time, err error)
}

// IssueCertificate issues a Kubernetes client certificate to the caller. Its permissions follow the user's role; see
// coordinator.RBACSync.
func (c *Commands) IssueCertificate(ctx context.Context, req api.CertificateRequest) (result api.Certificate, err error) {
	if _, err := c.requireMaster("issue a Kubernetes certificate"); err != nil {
		return result, err
	}
	key, err := x509.ParsePKIXPublicKey(req.PublicKey)
	if err != nil {
		return result, api.UsageError(fmt.Errorf("parse public key: %w", err))
	}
	id := api.CallerOf(ctx).Key
	if id == "" {
		return result, api.UsageError(errors.New(
			"certificates are issued only to remote users. As root on a master, run `muster kubeconfig`"))
	}
	certificate, authority, expires, err := c.Cluster.IssueCertificate(string(id), key)
	return api.Certificate{Certificate: string(certificate), CA: string(authority), Expires: expires}, err
}

// Kubeconfig returns the admin kubeconfig, which only masters have. Its server is the site's VIP, which survives the
// loss of this master. If the API is not served there, it is this master's address.
func (c *Commands) Kubeconfig(context.Context, api.Empty) (string, error) {
	s, err := c.requireMaster("read the admin kubeconfig")
	if err != nil {
		return "", err
	}
	text, err := k3s.AdminKubeconfig()
	if err != nil {
		return "", err
	}
	address := s.State.Policy.VIP
	if !address.IsValid() || c.IsAPIMeshOnly {
		address = s.EtcdHost(s.Self)
	}
	if !address.IsValid() {
		return "", errors.New("this master has no address yet; run `muster why` for details")
	}
	server := "https://" + net.JoinHostPort(address.String(), "")
	return strings.NewReplacer("https://127.0.0.1:", server, "https://[::1]:", server).Replace(string(text)), nil
}
