package k3s

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/node/k3s/kubeapi"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// observeTimeout is the timeout of an observer.
const observeTimeout = 3 * time.Second

// waitingForCertificates is what a node waits for that has no kubeconfig.
const waitingForCertificates = "K3s has not made its certificates yet"

// observer asks K3s's own endpoints how the node does.
type observer struct {
	root string
	// timeout bounds one question to the API server.
	timeout time.Duration
	// client is kept between questions.
	client *kubeapi.Client
	// apiResponded is whether an API server answered at the last look.
	apiResponded      bool
	unresponsiveSince time.Time // since when K3s answers nobody; the zero time while it does
	node              node      // as it was at the last look, while that was Ready
	lease             leaseMonitor
	podNetwork        podNetworkCheck
	clock             clockCheck
}

// observe returns what can be seen now of a node of the given role and name.
func (o *observer) observe(ctx context.Context, role Role, name string) State {
	var s State
	if !o.apiResponded { // nor was the kubelet, whose lease may be as old as that
		o.lease = leaseMonitor{}
	}
	o.apiResponded = false
	hash, err := caHash(o.root + upstream.ServerCA)
	if err == nil {
		s.CAHash = hash
	}
	client, err := o.open(o.root + KubeconfigPath(role))
	if errors.Is(err, fs.ErrNotExist) {
		s.Waiting = waitingForCertificates
		return s
	}
	if err != nil {
		s.Waiting = "K3s's kubeconfig: " + err.Error()
		return s
	}
	if role == Server {
		_, err := client.Get(ctx, "/readyz")
		if hung := o.checkHang(ctx, role, err); err != nil {
			s.Waiting = cmp.Or(hung, fetch.DescribeClockSkew(err), "this node's API server is not ready: "+firstLine(err.Error()))
			return s
		}
		s.Serving = true
	}
	ready, reason, err := o.ready(ctx, client, role, name)
	hung := ""
	if role == Agent {
		hung = o.checkHang(ctx, role, err)
	}
	var statusErr *kubeapi.StatusError
	o.apiResponded = err == nil || errors.As(err, &statusErr) && statusErr.Code < http.StatusInternalServerError
	switch {
	case kubeapi.IsStatus(err, http.StatusNotFound):
		s.NodeMissing, s.Waiting = true, fmt.Sprintf("Node %s has not registered yet", name)
	case fetch.DescribeClockSkew(err) != "":
		s.Waiting = fetch.DescribeClockSkew(err)
	case err != nil && role == Agent:
		s.Waiting = cmp.Or(hung, "no API server answers this node: "+firstLine(err.Error()))
	case err != nil:
		s.Waiting = "the Node object cannot be read: " + firstLine(err.Error())
	case !ready:
		s.Waiting = reason
	}
	if !ready {
		o.node, o.podNetwork = node{}, podNetworkCheck{root: o.root}
		return s
	}
	s.NodeReady = true
	s.Warning = cmp.Or(o.node.pressureWarning(name), describeClockSkew(client.ClockSkew()), o.podNetwork.check(ctx, role, o.node, name))
	return s
}

// ready tells whether the Node is Ready, and why not. While nothing can be written to Kubernetes, it cannot write either
// that a node is not Ready.
func (o *observer) ready(ctx context.Context, c *kubeapi.Client, role Role, name string) (ready bool, reason string, err error) {
	now, err := readNode(ctx, c, name, o.node)
	if err != nil {
		return false, "", err
	}
	boot, err := bootID()
	if err != nil {
		return false, "", err
	}
	o.node = now
	if ready, reason = now.ready(name, boot); ready {
		reason, err = o.lease.check(ctx, c, role, name)
	}
	return ready && reason == "" && err == nil, reason, err
}

// ProbeKubelet asks this machine's kubelet whether it is healthy, for as long as observeTimeout.
func ProbeKubelet(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, upstream.KubeletHealthzURL, nil)
	if err != nil {
		return err
	}
	client := http.Client{Transport: &http.Transport{DialContext: upstream.Dial, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	_ = response.Body.Close() // the status says it
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}

// checkHang says that K3s lives and answers nobody, after a question that had no answer in time: not even its kubelet does.
// One that starts refuses connections to its kubelet, and one on a busy machine answers within a minute.
func (o *observer) checkHang(ctx context.Context, role Role, requestErr error) string {
	if !os.IsTimeout(requestErr) || !os.IsTimeout(ProbeKubelet(ctx)) {
		o.unresponsiveSince = time.Time{}
		return ""
	}
	if o.unresponsiveSince.IsZero() {
		o.unresponsiveSince = time.Now()
	}
	if time.Since(o.unresponsiveSince) < unresponsiveTimeout {
		return ""
	}
	return "K3s hangs: it runs, and answers nobody; " + restartCommand(role) + " starts it anew, and pods run on"
}

// KubeconfigPath says where K3s writes as whom a node of that role asks the API server: a server as the administrator, an
// agent as its kubelet.
func KubeconfigPath(role Role) string {
	if role == Server {
		return upstream.AdminKubeconfig
	}
	return upstream.KubeletKubeconfig
}

func (o *observer) open(path string) (*kubeapi.Client, error) {
	if o.client != nil && o.client.IsCurrent(path) {
		return o.client, nil
	}
	client, err := kubeapi.Open(path, o.timeout)
	if err != nil {
		return nil, err
	}
	o.close()
	o.client, o.node = client, node{}
	return client, nil
}

func (o *observer) close() {
	if o.client != nil {
		o.client.Close()
		o.client = nil
	}
}

// caHash returns the hash by which K3s's secure tokens name the CA in a file.
func caHash(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	if len(text) == 0 { // after a power cut, or while K3s rewrites it
		return "", fmt.Errorf("%s is empty: %w", path, fs.ErrNotExist)
	}
	return upstream.CAHash(text), nil
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

// KnownCAHash returns the hash of the CA on this server's disk, or "" if there is none.
func KnownCAHash() string {
	hash, _ := caHash(upstream.ServerCA)
	return hash
}

// HasDatastore reports whether this machine has the datastore of a server.
func HasDatastore() bool { return hasDatastore("") }

// AdminKubeconfig reads the admin kubeconfig that K3s wrote on this server. It
// speaks of 127.0.0.1.
func AdminKubeconfig() ([]byte, error) {
	text, err := os.ReadFile(upstream.AdminKubeconfig)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("there is no kubeconfig yet, for Kubernetes has not started on this node: `muster why` says what it waits for")
	}
	if err != nil {
		return nil, fmt.Errorf("read the admin kubeconfig: %w", err)
	}
	return text, nil
}

// IsImportingImages tells whether K3s reads images from this machine's disk, which it does at each
// start before its kubelet's, for as long as it takes.
func IsImportingImages() bool {
	open, err := filepath.Glob("/proc/[0-9]*/fd/*")
	return err == nil && slices.ContainsFunc(open, func(fd string) bool {
		file, err := os.Readlink(fd)
		return err == nil && (strings.HasPrefix(file, upstream.ImagesDir) || strings.HasPrefix(file, imageArchiveDir))
	})
}
