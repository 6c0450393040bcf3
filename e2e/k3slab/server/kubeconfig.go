package server

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/muster-edge/muster/e2e/k3slab/pki"
)

// writeKubeconfigs writes the components' kubeconfigs and the administrator's,
// and makes this server's own client.
func (s *server) writeKubeconfigs() error {
	caFile, _ := pki.Pair(s.credentials.tls("server-ca"))
	for _, name := range []string{"admin", "supervisor", "controller", "scheduler", "kube-apiserver", cloudControllerFiles} {
		certFile, keyFile := pki.Pair(s.credentials.tls("client-" + name))
		if err := pki.WriteFile(
			s.kubeconfig(name), pki.Kubeconfig(s.localURL(), caFile, certFile, keyFile), 0o600,
		); err != nil {
			return err
		}
	}
	if err := s.writeAdminKubeconfig(); err != nil {
		return err
	}
	config, err := s.clientConfig("supervisor")
	if err != nil {
		return err
	}
	s.api, err = kubernetes.NewForConfig(config)
	if err != nil {
		return fmt.Errorf("make a client: %w", err)
	}
	return nil
}

func (s *server) clientConfig(name string) (*rest.Config, error) {
	config, err := clientcmd.BuildConfigFromFlags("", s.kubeconfig(name))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", s.kubeconfig(name), err)
	}
	config.QPS, config.Burst = 50, 100
	return config, nil
}

// kubeconfig returns the path that belongs to the certificate client-NAME (pkg/daemons/control/deps/deps.go).
func (s *server) kubeconfig(name string) string {
	name = strings.NewReplacer("k3s-", "", "kube-apiserver", "api-server").Replace(name)
	return filepath.Join(s.credentials.dir, "cred", name+".kubeconfig")
}

// writeAdminKubeconfig writes k3s.yaml, which holds its credentials inline.
func (s *server) writeAdminKubeconfig() error {
	mode, err := strconv.ParseUint(s.options.Get("write-kubeconfig-mode", "600"), 8, 9)
	if err != nil {
		return fmt.Errorf("invalid --write-kubeconfig-mode: %w", err)
	}
	var failed error
	read := func(path string) []byte {
		b, err := os.ReadFile(path)
		failed = errors.Join(failed, err)
		return b
	}
	certFile, keyFile := pki.Pair(s.credentials.tls("client-admin"))
	b, err := clientcmd.Write(clientcmdapi.Config{
		CurrentContext: "default",
		Clusters: map[string]*clientcmdapi.Cluster{
			"default": {Server: s.localURL(), CertificateAuthorityData: s.credentials.serverCA.PEM},
		},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{
			"default": {ClientCertificateData: read(certFile), ClientKeyData: read(keyFile)},
		},
		Contexts: map[string]*clientcmdapi.Context{"default": {Cluster: "default", AuthInfo: "default"}},
	})
	if err := errors.Join(failed, err); err != nil {
		return fmt.Errorf("make the administrator's kubeconfig: %w", err)
	}
	return pki.WriteFile(s.options.Get("write-kubeconfig", "/etc/rancher/k3s/k3s.yaml"), b, fs.FileMode(mode))
}

// Reserved offsets in the service CIDR.
const (
	kubernetesService = 1
	dnsService        = 10
)

// serviceIP returns the nth address of the service CIDR.
func serviceIP(cidr string, n int) (string, error) {
	prefix, err := netip.ParsePrefix(cidr)
	if err != nil {
		return "", fmt.Errorf("invalid --service-cidr: %w", err)
	}
	addr := prefix.Masked().Addr()
	for range n {
		addr = addr.Next()
	}
	return addr.String(), nil
}
