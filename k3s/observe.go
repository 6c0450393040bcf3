package k3s

import (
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

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// observeTimeout limits one health probe.
const observeTimeout = 3 * time.Second

// observer polls K3s's endpoints for the node's health.
type observer struct {
	root string
	// timeout limits one request to the API server.
	timeout time.Duration
	// statusCost is how long the last query of systemd took.
	statusCost time.Duration
	// pid is the K3s process of this poll, and renewedBy the last one that is known to have renewed the Node's lease.
	pid, renewedBy int
	// client is reused between polls.
	client *kubeapi.Client
	// apiResponded reports whether an API server responded to the last poll.
	apiResponded      bool
	unresponsiveSince time.Time // zero while K3s responds
	node              node      // from the last poll, if it was Ready
	lease             leaseMonitor
	limits            limitCheck
	podsReported      bool
	clock             clockCheck
}

// observe returns the current state of the node with this role and name.
func (o *observer) observe(ctx context.Context, role Role, name string) State {
	var s State
	if !o.apiResponded { // the kubelet could not renew its lease either
		o.lease = leaseMonitor{}
	}
	o.apiResponded = false
	hash, err := caHash(o.root + upstream.ServerCA)
	if err == nil {
		s.CAHash = hash
	}
	client, err := o.open(o.root + KubeconfigPath(role))
	if errors.Is(err, fs.ErrNotExist) {
		s.Unready = condition.K3sStarting.New()
		return s
	}
	if err != nil {
		s.Unready = condition.K3sStatusUnknown.New("error", fmt.Errorf("read its kubeconfig: %w", err))
		return s
	}
	if role == Server {
		_, err := client.Get(ctx, "/readyz")
		if hung := o.checkHang(ctx, role, err); err != nil {
			notReady := condition.APIServerNotReady.New("error", firstLine(err.Error()))
			s.Unready = condition.First(hung, checkCertificateDates(err), notReady)
			return s
		}
		s.Serving = true
	}
	unready, err := o.checkReady(ctx, client, role, name)
	var hung condition.Condition
	if role == Agent {
		hung = o.checkHang(ctx, role, err)
	}
	o.apiResponded = err == nil || isClientError(err)
	switch {
	case err == nil:
	case kubeapi.IsStatus(err, http.StatusNotFound):
		s.NodeMissing, unready = true, condition.KubeNodeNotRegistered.New("name", name)
	case role == Agent:
		unready = condition.APIServerUnreachable.New("error", firstLine(err.Error()))
	default:
		unready = condition.K3sStatusUnknown.New("error", firstLine(err.Error()))
	}
	if s.Unready = condition.First(hung, checkCertificateDates(err), unready); !s.Unready.IsZero() {
		o.node, o.limits = node{}, limitCheck{}
		return s
	}
	s.NodeReady = true
	s.HasDiskPressure = o.node.hasDiskPressure()
	o.podsReported = o.podsReported || hasReportedPods(ctx, o.root, client, name)
	s.Degraded = condition.First(
		o.node.checkPressure(name), checkClockSkew(client.ClockSkew()), o.limits.check(o.root, role, o.node, name))
	return s
}

// isClientError reports whether the API server responded with a status below 500.
func isClientError(err error) bool {
	statusErr, ok := errors.AsType[*kubeapi.StatusError](err)
	return ok && statusErr.Code < http.StatusInternalServerError
}

// checkReady returns the reason why the Node is not Ready. It also checks the Node's lease, because Kubernetes cannot
// mark a Node as not Ready while it accepts no writes.
func (o *observer) checkReady(
	ctx context.Context, c *kubeapi.Client, role Role, name string,
) (condition.Condition, error) {
	now, err := readNode(ctx, c, name, o.node)
	if err != nil {
		return condition.Condition{}, err
	}
	boot, err := bootID()
	if err != nil {
		return condition.Condition{}, err
	}
	o.node = now
	if now.lacksOnlyCNI(boot) && !exists(o.root+upstream.FlannelNetConfig) {
		stale, err := o.lease.check(ctx, c, role, name)
		return condition.First(stale, condition.CNIMissing.New()), err
	}
	if unready := now.checkReady(name, boot); !unready.IsZero() {
		return unready, nil
	}
	if stale, err := o.lease.check(ctx, c, role, name); err != nil || !stale.IsZero() {
		return stale, err
	}
	return o.checkKubeletStarted(name)
}

// checkKubeletStarted reports a Node that is Ready only on the word of the previous K3s process. The API server responds
// before the new kubelet starts, which may yet reject a setting. A kubelet renews the lease as soon as it runs.
func (o *observer) checkKubeletStarted(name string) (condition.Condition, error) {
	if o.renewedBy == o.pid {
		return condition.Condition{}, nil
	}
	age, err := host.ProcessAge(o.pid)
	if err != nil {
		return condition.Condition{}, err
	}
	if time.Since(o.lease.renewTime) > age {
		return condition.KubeNodeNotReported.New("name", name), nil
	}
	o.renewedBy = o.pid // so that a later clock jump changes nothing
	return condition.Condition{}, nil
}

// ProbeKubelet checks the local kubelet's health endpoint, with a timeout of observeTimeout.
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
	_ = response.Body.Close() // only the status matters
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}

// checkHang detects a K3s whose API server and kubelet both time out. A starting K3s refuses connections to its
// kubelet, and one on a busy machine responds within a minute.
func (o *observer) checkHang(ctx context.Context, role Role, requestErr error) condition.Condition {
	if !os.IsTimeout(requestErr) || !os.IsTimeout(ProbeKubelet(ctx)) {
		o.unresponsiveSince = time.Time{}
		return condition.Condition{}
	}
	if o.unresponsiveSince.IsZero() {
		o.unresponsiveSince = time.Now()
	}
	if time.Since(o.unresponsiveSince) < unresponsiveTimeout {
		return condition.Condition{}
	}
	return condition.K3sUnresponsive.New("unit", shortUnitName(role))
}

// KubeconfigPath returns the path of the kubeconfig that K3s writes for a role: the administrator's on a server, and
// the kubelet's on an agent.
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

// AdminKubeconfig returns the admin kubeconfig that K3s wrote on this server. It points to 127.0.0.1.
func AdminKubeconfig() ([]byte, error) {
	text, err := os.ReadFile(upstream.AdminKubeconfig)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("there is no kubeconfig yet, because Kubernetes has not started on this node; " +
			"run `muster why` for the reason")
	}
	if err != nil {
		return nil, fmt.Errorf("read the admin kubeconfig: %w", err)
	}
	return text, nil
}

// IsImportingImages reports whether K3s is importing image archives from disk. It does that at each start, without a
// time limit, before it starts the kubelet.
func IsImportingImages() bool {
	open, err := filepath.Glob("/proc/[0-9]*/fd/*")
	return err == nil && slices.ContainsFunc(open, func(fd string) bool {
		file, err := os.Readlink(fd)
		return err == nil && (strings.HasPrefix(file, upstream.ImagesDir) || strings.HasPrefix(file, imageArchiveDir))
	})
}
