package site

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/muster-edge/muster/lab"
)

// localAPIServer is the URL of a master's API server, as seen from that master.
const localAPIServer = "https://127.0.0.1:6443"

// kubeTimeout bounds a read from an API server, which blocks while its etcd has no quorum.
const kubeTimeout = 15 * time.Second

// apiTransport returns a transport that connects from within a master, as cluster admin. It is valid until that master
// loses power.
func (s *testSite) apiTransport(master lab.NodeStatus) (*http.Transport, error) {
	config, err := clientcmd.BuildConfigFromFlags("", s.KubeconfigPath(master.Name))
	if err != nil {
		return nil, err
	}
	tlsConfig, err := rest.TLSConfigFor(config)
	if err != nil {
		return nil, err
	}
	return &http.Transport{TLSClientConfig: tlsConfig, DialContext: dialFrom(master.NetNS)}, nil
}

// dialFrom returns a function that dials an IP address from a network namespace.
func dialFrom(netNS string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		err = lab.InNetNS(netNS, func() error {
			conn, err = new(net.Dialer).DialContext(ctx, network, address)
			return err
		})
		return conn, err
	}
}

// apiClient returns a client of a master's [localAPIServer].
func (s *testSite) apiClient(name string) *http.Client {
	s.t.Helper()
	transport, err := s.apiTransport(s.rows()[name])
	require.NoError(s.t, err)
	s.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

// kubeGet reads an object or a list from the API server that kubectl would use. Waits should prefer it to kubectl,
// whose start-up costs far more CPU time than the request.
func (s *testSite) kubeGet(path string, into any) error {
	master, err := s.APIServerNode(s.t.Context())
	if err != nil {
		return err
	}
	transport, err := s.apiTransport(master)
	if err != nil {
		return err
	}
	defer transport.CloseIdleConnections()
	response, err := (&http.Client{Transport: transport, Timeout: kubeTimeout}).Get(localAPIServer + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body) // the status is enough without it
		return fmt.Errorf("get %s on %s: %s: %s", path, master.Name, response.Status, body)
	}
	return json.NewDecoder(response.Body).Decode(into)
}

// pods returns the pods that a label selector matches.
func (s *testSite) pods(namespace, selector string) ([]corev1.Pod, error) {
	var list corev1.PodList
	err := s.kubeGet("/api/v1/namespaces/"+namespace+"/pods?labelSelector="+url.QueryEscape(selector), &list)
	return list.Items, err
}

// isPodReady reports whether a pod is Ready and not terminating.
func isPodReady(pod corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
