package site

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/fixtures/shop"
	"github.com/muster-edge/muster/internal/process"
)

const (
	shopExample = "../../docs/examples/shop"
	tillHost    = "shop-0042.tills.example"
	storePort   = "9000"
)

// shopBundle is the packed example, and a certificate for it.
type shopBundle struct {
	dir, reference   string
	certificate, key string // PEM
}

func packShop(t *testing.T) shopBundle {
	t.Helper()
	b := shopBundle{dir: t.TempDir()}
	require.NoError(t, os.CopyFS(b.dir, os.DirFS(shopExample)))
	require.NoError(t, shop.UseLocalBuilds(b.dir, shop.Builds{
		Postgres: runBuildScript(t, "../fixtures/postgres/build"), Till: runBuildScript(t, "../fixtures/shop/build"),
	}))
	b.reference = packBundle(t, b.dir, "v1", nil)
	certificate, _ := newSelfSignedCertificate(t, tillHost)
	key, err := x509.MarshalPKCS8PrivateKey(certificate.PrivateKey)
	require.NoError(t, err)
	b.certificate = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Certificate[0]}))
	b.key = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	return b
}

// shopAddress returns a free address on the lab's LAN, for the virtual IP.
func (s *testSite) shopAddress() netip.Addr {
	router, err := s.SwitchAddr()
	require.NoError(s.t, err)
	return router.Prev()
}

// startShop runs the whole example as a new shop, with a virtual IP, a backup store and a customer.
func startShop(t *testing.T, shape siteShape, config cloudConfig) (*postgresSite, *customer) {
	t.Helper()
	b := packShop(t)
	site := shape.start(t, config, t.TempDir(), withAddons(t), withHelm(t), withDir(b.dir))
	site.openShop(b)
	return &postgresSite{mastersSite: site}, site.startCustomer(b)
}

const shopConfig = `
kubevip.eip: %s
upgrade.release: %s
applications.values:
  db: {instances: %d}
  till:
    paymentKey: payment-key
    host: ` + tillHost + `
    tls: {certificate: %q, key: %q}
    backup:
      newUntil: 2999-01-01
      env:
        RESTIC_REPOSITORY: s3:%s/backups/shop-n1
        RESTIC_PASSWORD: restic-password
        AWS_ACCESS_KEY_ID: shop-n1
        AWS_SECRET_ACCESS_KEY: REPLACE_WITH_THE_KEY
`

func (s *testSite) openShop(b shopBundle) {
	s.t.Helper()
	settings := fmt.Sprintf(shopConfig, s.shopAddress(), b.reference, len(s.names()), b.certificate, b.key, s.startStore().url)
	s.t.Log(s.run("n1", "sh", "-ec", `{ muster config show --raw; printf %s "$0"; } >/run/shop.yaml
		muster config apply /run/shop.yaml --yes`, settings))
}

// backupStore is an S3 server on the switch, with the credentials of docs/examples/shop-backups.md.
type backupStore struct {
	url            string
	refusesUploads atomic.Bool
	// onDownload is called once, at the next request for a backup's contents.
	onDownload atomic.Pointer[func()]
	s3         http.Handler
}

func (s *testSite) startStore() *backupStore {
	s.t.Helper()
	const backend = "127.0.0.1:9001"
	buckets := s.t.TempDir()
	require.NoError(s.t, os.Mkdir(buckets+"/backups", 0o700))
	s.serveOnSwitch(runBuildScript(s.t, "../fixtures/shop/build")+"/rclone", "serve", "s3", buckets, "--quiet", "--addr="+backend,
		"--auth-key=shop-n1,REPLACE_WITH_THE_KEY")
	lan, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	address, err := s.SwitchAddr()
	require.NoError(s.t, err)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
	proxy.Transport = &http.Transport{DialContext: dialFrom(lan), DisableKeepAlives: true}
	store := &backupStore{url: fmt.Sprintf("http://%s:%s", address, storePort), s3: proxy}

	listener, err := s.ListenSwitch(s.t.Context(), ":"+storePort)
	require.NoError(s.t, err)
	server := &http.Server{Handler: store}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // until it is closed
	s.t.Cleanup(func() {
		_ = server.Close()
		serving.Wait()
	})
	return store
}

func (b *backupStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPut && b.refusesUploads.Load() {
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
		return
	}
	if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/data/") {
		if hook := b.onDownload.Swap(nil); hook != nil {
			(*hook)()
		}
	}
	b.s3.ServeHTTP(w, r)
}

// dropUplink starts or stops dropping what the nodes send to the store and the relays.
func (s *testSite) dropUplink(drops bool) error {
	action := "--delete"
	if drops {
		action = "--insert"
	}
	return s.onSwitch("iptables", action, "INPUT", "-p", "tcp", "-m", "multiport", "--dports", "443,8443,"+storePort,
		"-j", "DROP").Run()
}

// customer makes numbered sales from the LAN, over HTTPS on the virtual IP.
type customer struct {
	s      *testSite
	client *http.Client

	mu      sync.Mutex
	numbers []int       // of the acknowledged sales
	times   []time.Time // of their acknowledgements
	lastErr error
}

// startCustomer makes a sale every second until the test ends.
func (s *testSite) startCustomer(b shopBundle) *customer {
	s.t.Helper()
	lan, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	roots := x509.NewCertPool()
	require.True(s.t, roots.AppendCertsFromPEM([]byte(b.certificate)))
	address := s.shopAddress().String() + ":443"
	const timeout = 5 * time.Second
	c := &customer{s: s, client: &http.Client{Timeout: timeout, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return dialFrom(lan)(ctx, network, address)
		},
	}}}
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() {
		for number := 1; process.Sleep(s.t.Context(), time.Second) == nil; number++ {
			running.Go(func() { c.buy(number) })
		}
	})
	return c
}

func (c *customer) buy(number int) {
	err := c.call(http.MethodPut, fmt.Sprint("/sales/", number), new(int))
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.lastErr = err
		return
	}
	c.numbers = append(c.numbers, number)
	c.times = append(c.times, time.Now())
}

func (c *customer) call(method, path string, result any) error {
	request, err := http.NewRequestWithContext(c.s.t.Context(), method, "https://"+tillHost+path, nil)
	if err != nil {
		return err
	}
	resp, err := c.client.Do(request)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s", method, path, resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(result)
}

// receipts returns the numbers of the acknowledged sales.
func (c *customer) receipts() []int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.numbers)
}

// waitSelling waits for some more sales.
func (c *customer) waitSelling() {
	c.s.t.Helper()
	wanted := len(c.receipts()) + 5
	c.s.eventually(readyTimeout, "the shop sells", func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if len(c.numbers) < wanted {
			return fmt.Errorf("%d of %d sales (last error: %w)", len(c.numbers), wanted, c.lastErr)
		}
		return nil
	})
}

// stored returns the numbers of the sales that the shop has.
func (c *customer) stored() (numbers []int) {
	c.s.t.Helper()
	c.s.eventually(shortTimeout, "the shop lists its sales", func() error { return c.call(http.MethodGet, "/sales", &numbers) })
	return numbers
}

// longestPause returns the longest time between two sales since start.
func (c *customer) longestPause(start time.Time) (longest time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, at := range c.times {
		if at.After(start) {
			longest = max(longest, at.Sub(start))
			start = at
		}
	}
	return longest.Round(time.Second)
}
