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
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/k3s"
)

// Cluster is what commands do in Kubernetes; *admin.Cluster does it.
type Cluster interface {
	merge.Cluster
	// SaveEtcd writes a snapshot of this server's etcd while that serves.
	SaveEtcd(context.Context, io.Writer) error
	// IssueCertificate signs that the holder of a key is the operator with that ID, and returns what API servers prove themselves
	// by, too.
	IssueCertificate(id string, key any) (certificate, authority []byte, expires time.Time, err error)
}

// IssueCertificate has Kubernetes know whoever asks. What that person may there follows the role: see coordinator.RBACSync.
func (c *Commands) IssueCertificate(ctx context.Context, req api.CertificateRequest) (result api.Certificate, err error) {
	if _, err := c.requireMaster("sign a certificate for Kubernetes"); err != nil {
		return result, err
	}
	key, err := x509.ParsePKIXPublicKey(req.PublicKey)
	if err != nil {
		return result, api.UsageError(fmt.Errorf("that is no public key: %w", err))
	}
	id := api.CallerOf(ctx).Key
	if id == "" {
		return result, api.UsageError(errors.New("only operators get a certificate: root on a master has `muster kubeconfig`"))
	}
	certificate, authority, expires, err := c.Cluster.IssueCertificate(string(id), key)
	return api.Certificate{Certificate: string(certificate), CA: string(authority), Expires: expires}, err
}

// Kubeconfig returns the admin kubeconfig with the site's virtual address as the server, which outlives this master, or
// else this master's own address. Only masters hold it.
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
	if !address.IsValid() {
		address = s.EtcdHost(s.Self)
	}
	if !address.IsValid() {
		return "", errors.New("this master has no address yet: `muster why` says what it waits for")
	}
	server := "https://" + net.JoinHostPort(address.String(), "")
	return strings.NewReplacer("https://127.0.0.1:", server, "https://[::1]:", server).Replace(string(text)), nil
}
