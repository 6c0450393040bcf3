package client

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p"
)

const (
	// credentialTTL is how long the client uses a certificate. It is valid for an hour by the master's clock.
	credentialTTL = 55 * time.Minute
	// renewBefore is the minimum remaining validity of a certificate that is given to kubectl.
	renewBefore = 5 * time.Minute
	// forwardIdleTimeout is how long the forwarder keeps running without a connection.
	forwardIdleTimeout = 30 * time.Minute
	// maxForwarded limits concurrent forwarded connections.
	maxForwarded = 256
	// maxCredentialSize limits the size of a credential file, in bytes.
	maxCredentialSize = 64 << 10
)

// Credential is the client certificate and key with which kubectl authenticates.
type Credential struct {
	api.Certificate
	Site string `json:"site"` // the site's ID, because names can be reused
	Key  string `json:"key"`  // PEM
	// Port is the local port that is forwarded to the site. It is stable, because kubeconfigs contain it.
	Port int `json:"port"`
}

// Address returns the local address that kubectl connects to.
func (c Credential) Address() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(c.Port)) }

// Credential returns the cached credential for a site, or requests a new one if it is missing or about to expire.
func (cfg Config) Credential(ctx context.Context, site string) (c Credential, err error) {
	known, err := cfg.Site(site)
	if err != nil {
		return c, &api.ExitError{Code: api.ExitUsage, Err: err}
	}
	if c = readCredential(cfg.credentialPath(site)); c.Site == known.ID && time.Until(c.Expires) > renewBefore {
		return c, nil
	}
	return cfg.renewCredential(ctx, site)
}

// renewCredential requests a new credential from a master and saves it.
func (cfg Config) renewCredential(ctx context.Context, site string) (c Credential, err error) {
	known, err := cfg.PinnedSite(site)
	if err != nil {
		return c, err
	}
	file := cfg.credentialPath(site)
	if c = readCredential(file); c.Site != known.ID { // otherwise keep the port, which is in kubeconfigs
		if c.Port, err = cfg.freePort(known.ID); err != nil {
			return c, err
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return c, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return c, err
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return c, err
	}
	connection := cfg.MasterConnection(site)
	defer func() { err = errors.Join(err, connection.Close()) }()
	client := connection.Client()
	defer client.Close()
	if c.Certificate, err = api.Call(ctx, client, api.IssueCertificate, api.CertificateRequest{PublicKey: public}); err != nil {
		return c, err
	}
	c.Expires = time.Now().Add(credentialTTL)
	c.Site = known.ID
	c.Key = string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}))
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return c, err
	}
	return c, durable.WriteJSON(file, c)
}

func (cfg Config) credentialPath(site string) string {
	return filepath.Join(cfg.Dir, "kubernetes", site+".json")
}

// readCredential returns the zero Credential if the file is missing or invalid.
func readCredential(file string) (c Credential) {
	text, err := durable.ReadFileLimit(file, maxCredentialSize)
	if err != nil || json.Unmarshal(text, &c) != nil {
		return Credential{}
	}
	return c
}

// The ports for kubectl are below the ephemeral port range.
const firstPort, portCount = 20000, 10000

// portOffset returns the preferred offset into the port range. It depends on the site and the user, because another
// user's forwarder would send the requests under that user's identity.
func (cfg Config) portOffset(siteID string) int {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(siteID + "\n" + cfg.Dir)) // never fails
	return int(sum.Sum32() % portCount)
}

// freePort returns a port that is free and not assigned to another site. The search starts at portOffset, so a laptop
// that lost its files usually picks the port that existing kubeconfigs contain.
func (cfg Config) freePort(siteID string) (int, error) {
	files, err := filepath.Glob(cfg.credentialPath("*"))
	if err != nil {
		return 0, err
	}
	taken := map[int]bool{}
	for _, file := range files {
		taken[readCredential(file).Port] = true
	}
	for i := range portCount {
		port := firstPort + (cfg.portOffset(siteID)+i)%portCount
		if taken[port] {
			continue
		}
		if listener, err := net.Listen("tcp", Credential{Port: port}.Address()); err == nil {
			return port, listener.Close()
		}
	}
	return 0, errors.New("no free local port for kubectl")
}

// Kubeconfig returns a kubeconfig that reaches the site through [Config.Forward]. Its exec plugin is command, which
// must print a [Credential].
func (cfg Config) Kubeconfig(ctx context.Context, site string, command string, args ...string) (string, error) {
	credential, err := cfg.renewCredential(ctx, site)
	if err != nil {
		return "", err
	}
	return credential.kubeconfig(site, command, args...)
}

func (c Credential) kubeconfig(site string, command string, args ...string) (string, error) {
	config, user := clientcmdapi.NewConfig(), "muster-"+site
	config.Clusters[site] = &clientcmdapi.Cluster{
		Server: "https://" + c.Address(), CertificateAuthorityData: []byte(c.CA),
	}
	config.AuthInfos[user] = &clientcmdapi.AuthInfo{Exec: &clientcmdapi.ExecConfig{
		APIVersion: "client.authentication.k8s.io/v1", Command: command, Args: args,
		InteractiveMode: clientcmdapi.NeverExecInteractiveMode,
	}}
	config.Contexts[site] = &clientcmdapi.Context{Cluster: site, AuthInfo: user}
	config.CurrentContext = site
	text, err := clientcmd.Write(*config)
	return string(text), err
}

// Forward forwards kubectl's local connections to a master, until ctx is done or it has been idle for half an hour. It
// calls ready once a master has responded.
func (cfg Config) Forward(ctx context.Context, site string, ready func()) (err error) {
	credential, err := cfg.Credential(ctx, site)
	if err != nil {
		return err
	}
	listener, err := connlimit.New(maxForwarded, nil).Listen(ctx, "tcp", credential.Address())
	if err != nil {
		return fmt.Errorf("forward kubectl connections to site %s: %w", site, err)
	}
	connection := cfg.MasterConnection(site)
	var open sync.WaitGroup
	defer func() {
		err = errors.Join(err, connection.Close())
		open.Wait()
	}()
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	defer listener.Close()
	client := connection.Client()
	defer client.Close()
	if _, err := api.Call(ctx, client, api.GetMe, nil); err != nil {
		return err
	}
	ready()
	var active atomic.Int64
	for {
		if err := listener.Listener.(*net.TCPListener).SetDeadline(time.Now().Add(forwardIdleTimeout)); err != nil {
			return err
		}
		conn, err := listener.Accept()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) && active.Load() > 0:
			continue // for example, kubectl logs -f
		case errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}
		active.Add(1)
		open.Go(func() {
			defer active.Add(-1)
			stream, err := connection.open(ctx, api.KubernetesProtocol)
			if err != nil {
				_ = conn.Close() // kubectl reports the failure
				return
			}
			tracked := &trackedConn{HalfCloseConn: stream}
			_ = p2p.Splice(conn.(*connlimit.Conn), tracked) // both ends have seen any error
			if tracked.wrote.Load() && !tracked.received.Load() {
				connection.markFailed(stream.RemoteAddr().String())
			}
		})
	}
}

// handshakeTimeout is how long an API server may take to respond through a forwarder before Muster looks for the cause.
const handshakeTimeout = 4 * time.Second

// CheckForward returns why no API server responds through a running forwarder, which cannot tell kubectl itself. It
// returns nil if one responds, or if the site knows of no cause.
func (cfg Config) CheckForward(ctx context.Context, site string, c Credential) error {
	if c.reachesServer(ctx) {
		return nil
	}
	connection := cfg.MasterConnection(site)
	defer connection.Close()
	client := connection.Client()
	defer client.Close()
	if err := connection.CheckConflict(ctx); err != nil {
		return err
	}
	summary, err := api.Call(ctx, client, api.GetSummary, nil)
	if err != nil {
		return err
	}
	hasCause := len(summary.Conditions) > 0 && !summary.Health.Check(api.CheckKubernetes).State.IsOK()
	if !hasCause || c.reachesServer(ctx) { // the forwarder has moved on to another master
		return nil
	}
	return fmt.Errorf("site %s: no API server responds. %s", site, summary.Conditions[:1].Paragraph())
}

// reachesServer reports whether a TLS server responds through the forwarder. kubectl verifies its certificate.
func (c Credential) reachesServer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(c.CA))
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}
	conn, err := dialer.DialContext(ctx, "tcp", c.Address())
	if err == nil {
		_ = conn.Close() // only the handshake matters
	}
	return err == nil || errors.As(err, new(*tls.CertificateVerificationError))
}

// trackedConn records whether data was sent and received, to detect a master without a working API server.
type trackedConn struct {
	p2p.HalfCloseConn
	wrote, received atomic.Bool
}

func (c *trackedConn) Write(p []byte) (int, error) {
	c.wrote.Store(true)
	return c.HalfCloseConn.Write(p)
}

func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.HalfCloseConn.Read(p)
	if n > 0 {
		c.received.Store(true)
	}
	return n, err
}
