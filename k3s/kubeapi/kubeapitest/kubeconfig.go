// Package kubeapitest provides a fake API server and kubeconfigs for tests that use package kubeapi.
package kubeapitest

import (
	"encoding/pem"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

// Kubeconfig returns a kubeconfig for a TLS test server that authenticates with token.
func Kubeconfig(t testing.TB, server *httptest.Server, token string) []byte {
	t.Helper()
	c := clientcmdapi.NewConfig()
	c.Clusters["default"] = &clientcmdapi.Cluster{
		Server: server.URL,
		CertificateAuthorityData: pem.EncodeToMemory(&pem.Block{
			Type: "CERTIFICATE", Bytes: server.Certificate().Raw,
		}),
	}
	c.AuthInfos["default"] = &clientcmdapi.AuthInfo{Token: token}
	c.Contexts["default"] = &clientcmdapi.Context{Cluster: "default", AuthInfo: "default"}
	c.CurrentContext = "default"
	text, err := clientcmd.Write(*c)
	require.NoError(t, err)
	return text
}
