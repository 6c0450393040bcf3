package site

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

const (
	// clientPause is a client's mean pause between requests. Every commit wakes the controllers of all nodes.
	clientPause = time.Second
	// clientTimeout is short, so that a client soon tries a node that has become a second writer.
	clientTimeout = 5 * time.Second
)

// repeatRequest calls request at random intervals until ctx is done. Its errors are expected during faults.
func repeatRequest(ctx context.Context, request func(context.Context) error) {
	for process.Sleep(ctx, rand.N(2*clientPause)) == nil {
		attempt, cancel := context.WithTimeout(ctx, clientTimeout)
		_ = request(attempt)
		cancel()
	}
}

// ledgerClient keeps registers in DNS records, through one node's agent. It is valid until that node loses power.
type ledgerClient struct {
	node    string
	agent   *api.Client
	history *history
}

func newLedgerClient(node lab.NodeStatus, h *history) ledgerClient {
	return ledgerClient{node.Name, api.NewClient(fmt.Sprintf("/proc/%d/root/run/muster", node.PID)), h}
}

// writeAndRead writes a register, and then reads all. The API reads only the node's own copy, which may be stale. But a
// write returns once that copy has it, so the copy is then at least as recent as the start of the write.
func (c ledgerClient) writeAndRead(ctx context.Context) error {
	start := time.Now()
	err := c.history.write(c.node, func(register, value string) error {
		_, err := api.Call(ctx, c.agent, api.SetDNS, api.DNSRequest{Name: register, Addresses: []string{value}})
		exit, isExit := errors.AsType[*api.ExitError](err)
		isRefused := isExit && exit.Code == api.ExitRefused // as on a worker
		if isRefused || errors.Is(err, api.ErrNoAgent) {
			return fmt.Errorf("%w: %w", errRefused, err)
		}
		return err
	})
	if err != nil {
		return err
	}
	return c.readCopy(ctx, start)
}

// readCopy reads the node's copy of the ledger, which must have a write that began at since.
func (c ledgerClient) readCopy(ctx context.Context, since time.Time) error {
	type entry struct {
		Key   string
		Value roles.DNS
	}
	entries, err := api.Call(ctx, c.agent, api.Endpoint[string, []entry](api.GetLedger), roles.PrefixDNS)
	if err != nil {
		return err
	}
	values := map[string]string{}
	for _, e := range entries {
		values[strings.TrimPrefix(e.Key, roles.PrefixDNS)] = strings.Join(e.Value.A, ",")
	}
	c.history.recordRead(c.node, since, values)
	return nil
}

// registersConfigMap has the registers in Kubernetes.
const registersConfigMap = "registers"

// kubeClient uses the API server of one node, or that at the virtual IP if the node has none. It is valid until that
// node loses power.
type kubeClient struct {
	node    string
	http    *http.Client
	history *history
}

func newKubeClient(node lab.NodeStatus, admin *tls.Config, h *history) kubeClient {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, clientTimeout) // a transport's dial outlives its request
		defer cancel()
		conn, err := dialFrom(node.NetNS)(ctx, network, address)
		if err != nil {
			conn, err = dialFrom(node.NetNS)(ctx, network, labVIP+":6443")
		}
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errRefused, err)
		}
		return conn, nil
	}
	transport := &http.Transport{TLSClientConfig: admin, DialContext: dial, TLSHandshakeTimeout: clientTimeout}
	return kubeClient{node.Name, &http.Client{Transport: transport}, h}
}

// writeOrRead sends a random request.
func (c kubeClient) writeOrRead(ctx context.Context) error {
	if rand.N(10) == 0 {
		c.http.CloseIdleConnections() // the node's own API server may have returned
	}
	if rand.N(3) == 0 {
		return c.read(ctx)
	}
	start := time.Now()
	var values map[string]string
	err := c.history.write(c.node, func(register, value string) (err error) {
		values, err = c.send(ctx, http.MethodPatch, fmt.Appendf(nil, `{"data":{%q:%q}}`, register, value))
		return err
	})
	if err == nil { // the response has the whole object as it was stored
		c.history.recordRead(c.node, start, values)
	}
	return err
}

// read names no resource version, so the API server reads from etcd's quorum.
func (c kubeClient) read(ctx context.Context) error {
	start := time.Now()
	values, err := c.send(ctx, http.MethodGet, nil)
	if err == nil {
		c.history.recordRead(c.node, start, values)
	}
	return err
}

func (c kubeClient) send(ctx context.Context, method string, body []byte) (values map[string]string, err error) {
	const url = localAPIServer + "/api/v1/namespaces/default/configmaps/" + registersConfigMap
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/merge-patch+json")
	response, err := c.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s through %s: %s: %s", method, c.node, response.Status, text)
	}
	var configMap struct{ Data map[string]string }
	err = json.Unmarshal(text, &configMap)
	return configMap.Data, err
}
