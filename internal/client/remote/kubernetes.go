package remote

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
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
	// credentialTTL is for how long a certificate counts here. It does for an hour, by the master's clock.
	credentialTTL = 55 * time.Minute
	// renewBefore is how long a certificate for kubectl has to be good for.
	renewBefore = 5 * time.Minute
	// forwardIdleTimeout is for how long connections are carried that nobody makes.
	forwardIdleTimeout = 30 * time.Minute
	// maxForwarded bounds the connections that are carried at a time.
	maxForwarded = 256
	// maxCredentialSize bounds what is kept of one, in bytes.
	maxCredentialSize = 64 << 10
)

// Credential is what kubectl proves itself by.
type Credential struct {
	api.Certificate
	Site string `json:"site"` // its ID: names are given anew
	Key  string `json:"key"`  // PEM
	// Port is where this machine carries kubectl's connections to the site. It is the same each time, because it stands in
	// kubeconfigs.
	Port int `json:"port"`
}

// Address is where kubectl finds the site on this machine.
func (c Credential) Address() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(c.Port)) }

// Credential returns one for a site, and has a master sign it if there is none that is good for a while.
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

// renewCredential has a master sign a new credential.
func (cfg Config) renewCredential(ctx context.Context, site string) (c Credential, err error) {
	known, err := cfg.Site(site)
	if err != nil {
		return c, &api.ExitError{Code: api.ExitUsage, Err: err}
	}
	file := cfg.credentialPath(site)
	if c = readCredential(file); c.Site != known.ID { // kubeconfigs have its port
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
	connection := cfg.masterConnection(site)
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

// readCredential returns an empty one where there is none.
func readCredential(file string) (c Credential) {
	text, err := durable.ReadFileLimit(file, maxCredentialSize)
	if err != nil || json.Unmarshal(text, &c) != nil {
		return Credential{}
	}
	return c
}

// The portCount for kubectl are below those that systems give to whoever asks for any.
const firstPort, portCount = 20000, 10000

// portOffset is a site's own among them, on this laptop for this person: another one's forwarder would carry the requests
// in that person's name.
func (cfg Config) portOffset(siteID string) int {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(siteID + "\n" + cfg.Dir)) // it never fails
	return int(sum.Sum32() % portCount)
}

// freePort returns one that no other site has, and where nobody listens now. The search begins at a place of the site's
// own: a laptop that lost its files mostly finds the port that the kubeconfigs have.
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
	return 0, errors.New("this machine has no port left for kubectl")
}

// Kubeconfig has kubectl ask a site through [Config.Forward], and who it is of a command that prints a [Credential].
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

// Forward carries the connections of this machine's kubectl to a master, until ctx ends or nobody has made any for half an
// hour. ready is called once there is somebody to connect to.
func (cfg Config) Forward(ctx context.Context, site string, ready func()) (err error) {
	credential, err := cfg.Credential(ctx, site)
	if err != nil {
		return err
	}
	listener, err := connlimit.New(maxForwarded, nil).Listen(ctx, "tcp", credential.Address())
	if err != nil {
		return fmt.Errorf("carry kubectl's connections to site %s: %w", site, err)
	}
	connection := cfg.masterConnection(site)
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
			continue // somebody follows a log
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
				_ = conn.Close() // kubectl says that it broke
				return
			}
			tracked := &trackedConn{HalfCloseConn: stream}
			_ = p2p.Splice(conn.(*connlimit.Conn), tracked) // both ends have seen how it ended
			if tracked.wrote.Load() && !tracked.received.Load() {
				connection.markFailed(stream.RemoteAddr().String())
			}
		})
	}
}

// trackedConn is a connection to an API server that tells whether there is one.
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
